# The files of init (host-a) and join (host-b) without their private keys, and the revocation list after host-b is removed.

lab_up --bare
install_release
enroll
for host in host-a host-b; do
	fetch $host /etc/pagurus "$out/enrollment/$host" ! -name '*.key'
done
installed_ctl hosts rm host-b
await on host-a test -s /var/lib/pagurus-agent/revoked-hosts
fetch host-a /var/lib/pagurus-agent "$out/enrollment" -name revoked-hosts
