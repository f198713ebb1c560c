# The journals of an enabled systemd service with a data directory and a run-time file.

lab_up --bare
install_release
cp "$repo/tools/record/boot-systemd" "$tmp"
ctl lab exec -d host-a -- "$tmp/boot-systemd" "$tree" 1000
ctl lab exec -d host-b -- "$tmp/boot-systemd" "$tree" 11000

# From here on, commands run in the namespaces of the host's systemd.
on() { ctl lab exec "$1" -- sh -ec 'pid=$(pgrep -xo systemd); exec nsenter --all --target $pid "$@"' on "${@:2}"; }

for host in host-a host-b; do
	await on $host systemctl -q is-active default.target
	on $host sh -ec 'cat >/etc/systemd/system/sample.service; systemctl daemon-reload' <<-'END'
		[Service]
		ExecStartPre=+sh -c 'echo ready >/run/sample.status; chown daemon /run/sample.status'
		ExecStart=sh -c 'echo data >/var/lib/sample/file; exec sleep infinity'
		User=daemon
		StateDirectory=sample
		RuntimeDirectory=sample
		PrivateTmp=yes
		Restart=always
		StandardOutput=null
		[Install]
		WantedBy=multi-user.target
	END
done
enroll
on host-a systemctl enable --now sample
await on host-a pgrep -u daemon -x sleep
record_journals "$out/journal-unit" installed_ctl move --unit sample --transfer-boot
