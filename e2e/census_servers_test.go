package e2e

const (
	fetch    = "curl -fsS -m 60 "
	sendMail = `printf 'Subject: item-%s.\r\n\r\ntext\r\n' $n | ` + fetch + "smtp://$at/client.lab.test --mail-from bob@lab.test --mail-rcpt ada@localhost -T -"
	findMail = `grep -qF "item-$n." /var/mail/ada`
	ftpPut   = "echo item-$n | " + fetch + "-u ada:secret -T - ftp://$at/ftp-$n"
	ftpGet   = fetch + "-u ada:secret ftp://$at/ftp-$n | grep -x item-$n"
	dnsAdd   = `printf 'server %s\nzone lab.test\nupdate add item-%s.lab.test 60 TXT stored\nsend\n' $at $n | nsupdate -t 10`
	dnsGet   = "dig +short +time=2 @$at item-$n.lab.test TXT | grep stored"
	ldap     = " -x -H ldap://$at -D cn=admin,dc=lab,dc=test -w secret "
	amqp     = " -u amqp://ada:secret@$at "
	smb      = "smbclient //$at/ada -U ada%secret "
	topic    = " -h $at -t items/$n -q 1 "
	sshLogin = "SSH_ASKPASS=/root/askpass SSH_ASKPASS_REQUIRE=force ssh -o StrictHostKeyChecking=accept-new ada@$at "
)

var (
	ftpDialogue  = overTCP(21, "", "220 ", "USER ada\r\n", "331 ", "PASS secret\r\n", "230 ", "PWD\r\n", "257 ")
	imapDialogue = overTCP(143, "", "* OK", "a LOGIN ada secret\r\n", "a OK", "b SELECT INBOX\r\n", "b OK", "c FETCH 1 BODY[]\r\n", "c OK")
	// It asks for the SOA record of lab.test.
	dnsDialogue = overTCP(53, "\x00\x1aid\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x03lab\x04test\x00\x00\x06\x00\x01", "\x03lab\x04test")
	// Mail servers limit the commands that are not part of a message.
	smtpDialogue = overTCP(25, "", "220 ", "EHLO client.lab.test\r\n", "250 ", "MAIL FROM:<bob@lab.test>\r\n", "250 ", "RCPT TO:<ada@localhost>\r\n", "250 ")
)

// namedServers are known to be hard: each has state beyond its processes and open files.
var namedServers = []stockServer{{
	name: "postfix", daemon: "postfix@-", packages: "postfix",
	write: sendMail, stored: findMail, control: "test -c /var/spool/postfix/dev/urandom; postfix status; postqueue -p; postqueue -f", dialogue: smtpDialogue,
	flags: "--carry-directory --set-aside",
}, {
	name: "dovecot", packages: "dovecot-imapd",
	configure: "echo 'disable_plaintext_auth = no' >/etc/dovecot/local.conf",
	write:     `printf 'Subject: imap-%s.\r\n\r\ntext\r\n' $n >/tmp/mail; ` + fetch + "-u ada:secret -T /tmp/mail imap://$at/INBOX",
	read:      fetch + `-u ada:secret imap://$at/INBOX -X "SEARCH SUBJECT imap-$n." | grep 'SEARCH [0-9]'`,
	control:   "doveadm who; doveadm user ada",
	dialogue:  imapDialogue,
	flags:     "--carry-directory --set-aside",
}, {
	name: "bind9", unit: "named", packages: "bind9 bind9-dnsutils",
	configure: `install -o bind /etc/bind/db.local /var/lib/bind/lab
		echo 'zone "lab.test" { type primary; file "/var/lib/bind/lab"; allow-update { 10.77.0.0/24; }; };' >>/etc/bind/named.conf.local`,
	write: dnsAdd, read: dnsGet, dialogue: dnsDialogue,
	control: "rndc zonestatus lab.test; dig +time=2 @$(hostname -I | cut -d' ' -f1) lab.test SOA",
	flags:   "--set-aside",
}, {
	name: "slapd", packages: "slapd ldap-utils",
	prepare: `printf 'dn: olcDatabase={1}mdb,cn=config\nreplace: olcRootPW\nolcRootPW: secret\n' | ldapmodify -Q -Y EXTERNAL -H ldapi:///`,
	write:   `printf 'dn: ou=item-%s,dc=lab,dc=test\nobjectClass: organizationalUnit\n' $n | ldapadd` + ldap,
	read:    "ldapsearch" + ldap + "-b ou=item-$n,dc=lab,dc=test",
	control: "/etc/init.d/slapd status; ldapwhoami -Q -Y EXTERNAL -H ldapi:///; slapcat",
	// An anonymous bind, and its success.
	dialogue: overTCP(389, "\x30\x0c\x02\x01\x01\x60\x07\x02\x01\x03\x04\x00\x80\x00", "\x61\x07\x0a\x01\x00"),
	flags:    "--set-aside",
}, {
	name: "rabbitmq-server", packages: "rabbitmq-server amqp-tools",
	// The flags turn off Erlang's busy waiting, which starves the other hosts.
	configure: `printf '%s_ERL_ARGS="+S 1 +sbwt none +sbwtdcpu none +sbwtdio none"\n' CTL SERVER_ADDITIONAL >>/etc/rabbitmq/rabbitmq-env.conf`,
	prepare:   "rabbitmqctl add_user ada secret; rabbitmqctl set_permissions ada '.*' '.*' '.*'",
	write:     "amqp-declare-queue" + amqp + "-d -q item-$n; for i in 1 2 3 4 5 6 7 8; do amqp-publish" + amqp + "-p -r item-$n -b stored; done",
	read:      "amqp-get" + amqp + "-q item-$n | grep stored",
	control:   "rabbitmqctl -q list_queues",
	dialogue: dialogue{
		"amqp-declare-queue" + amqp + "-q echo; amqp-consume" + amqp + "-q echo cat & while read line; do amqp-publish" + amqp + "-r echo -b $line; done",
		[]string{"ping\n", "ping"},
	},
	flags: "--set-aside pin",
}, {
	name: "samba", unit: "smbd", partner: "nmbd", packages: "samba smbclient",
	configure: `sed -i '/^\[homes\]/,/^\[printers/s/^ *read only = yes/read only = no/' /etc/samba/smb.conf`,
	prepare:   `printf 'secret\nsecret\n' | smbpasswd -s -a ada`,
	write:     "echo item-$n >/tmp/item; " + smb + `-c "put /tmp/item smb-$n"`,
	read:      smb + `-c "get smb-$n -" | grep item-$n`,
	control:   "smbcontrol smbd ping; smbstatus",
	dialogue:  dialogue{"exec " + smb, []string{"put /etc/hostname session\n", "putting file"}},
	flags:     "--carry-directory --set-aside --with pin",
}, {
	name: "vsftpd", packages: "vsftpd",
	configure: "echo write_enable=YES >>/etc/vsftpd.conf",
	write:     ftpPut, read: ftpGet, dialogue: ftpDialogue,
	flags: "--carry-directory --set-aside",
}, {
	name: "pdns-server", unit: "pdns", packages: "pdns-server pdns-backend-sqlite3 sqlite3 bind9-dnsutils",
	configure: `cd /var/lib/powerdns; sqlite3 pdns.sqlite3 </usr/share/pdns-backend-sqlite3/schema/schema.sqlite3.sql; chown pdns: pdns.sqlite3
		printf 'launch+=gsqlite3\ngsqlite3-database=%s/pdns.sqlite3\ndnsupdate=yes\nallow-dnsupdate-from=10.77.0.0/24\n' $PWD >/etc/powerdns/pdns.d/sqlite.conf`,
	prepare: "pdnsutil create-zone lab.test ns.example.test; pdns_control rediscover",
	write:   dnsAdd, read: dnsGet, control: "pdns_control rping; pdnsutil list-all-zones", dialogue: dnsDialogue,
	flags: "--set-aside",
}, {
	name: "prometheus", packages: "prometheus",
	configure: "echo ARGS=--web.enable-remote-write-receiver >/etc/default/prometheus",
	// One sample in a WriteRequest, as a single literal of Snappy.
	write: `python3 -c 'import struct, sys, time
field = lambda tag, value: bytes([tag, len(value)]) + value
now = int(time.time() * 1000)
sample = b"\x09" + struct.pack("<d", 1) + b"\x10" + bytes(now >> 7 * i & 127 | 128 * (i < 5) for i in range(6))
request = field(10, field(10, field(10, b"__name__") + field(18, sys.argv[1].encode())) + field(18, sample))
sys.stdout.buffer.write(bytes([len(request), len(request) - 1 << 2]) + request)' item_$n | ` + fetch + "--data-binary @- http://$at:9090/api/v1/write",
	read:    fetch + `-d "query=item_$n[1h]" http://$at:9090/api/v1/query | grep item_$n`,
	control: "promtool query instant http://localhost:9090 1", dialogue: overHTTP(9090, "/-/ready"),
	flags: "--set-aside",
}, {
	name: "squid", packages: "squid",
	configure: `printf 'http_access allow localnet\ncache_dir ufs /var/spool/squid 10 2 2\nshutdown_lifetime 1 second\n' >/etc/squid/conf.d/lab.conf`,
	// The origin server exists only during a write.
	write: `echo item-$n >/tmp/cached-$n; touch -d 2020-01-01 /tmp/cached-$n; busybox httpd -f -p 8000 -h /tmp & trap "kill $!" EXIT; sleep 0.3
		no_proxy= ` + fetch + "-x $at:3128 http://10.77.0.3:8000/cached-$n",
	read:     "no_proxy= " + fetch + "-x $at:3128 http://10.77.0.3:8000/cached-$n | grep -x item-$n",
	control:  "squid -k check",
	dialogue: overHTTP(3128, "http://10.77.0.3:8000/cached-0"),
	flags:    "--set-aside",
}}

// popularServers are widely installed network servers that TestPackagedServers does not have. They were chosen before any was tried.
var popularServers = []stockServer{{
	name: "openssh-server", unit: "ssh",
	write: `printf '#!/bin/sh\necho secret\n' >/root/askpass; chmod +x /root/askpass; ` + sshLogin + `"echo item-$n >ssh-$n"`,
	read:  sshLogin + "grep item-$n ssh-$n", control: "sshd -t",
	dialogue: dialogue{sshLogin + "cat", []string{"ping\n", "ping"}},
	flags:    "--carry-directory --set-aside",
}, {
	name: "exim4", packages: "exim4",
	configure: `sed -i "s/^dc_local_interfaces=.*/dc_local_interfaces=''/" /etc/exim4/update-exim4.conf.conf`,
	write:     sendMail, stored: findMail, control: "exiwhat | grep daemon; exim4 -bpc", dialogue: smtpDialogue,
	flags: "--carry-directory --set-aside",
}, {
	name: "rsyslog", packages: "rsyslog",
	configure: `echo 'module(load="imtcp") input(type="imtcp" port="514")
		if $programname == "census" then /srv/syslog/items' >/etc/rsyslog.d/lab.conf; sed -i /imklog/d /etc/rsyslog.conf`,
	write: "logger -T -n $at -P 514 -t census item-$n.", stored: "grep -F item-$n. /srv/syslog/items", control: "/usr/lib/rsyslog/rsyslog-rotate",
	dialogue: dialogue{`exec bash -ec 'exec 3<>/dev/tcp/$at/514; while read line; do echo "<13>session: $line" >&3; sleep 0.1; read -t 0 -u 3 && exit; echo open; done'`, []string{"ping\n", "open"}},
}, {
	name: "cups", packages: "cups-daemon cups-client",
	configure: `sed -i 's/^Listen localhost:631/Port 631/; s,^<Location />,&\n  Allow all,' /etc/cups/cupsd.conf`,
	prepare:   "lpadmin -p office -v file:///dev/null -E",
	write:     "echo text | lp -h $at -d office -H hold -o raw", read: `lpstat -h $at -o | grep "office-$((n+1)) "`, control: "lpstat -r | grep 'is running'",
	dialogue: overTCP(631, "OPTIONS * HTTP/1.1\r\nHost: "+alongFault.Addr().String()+"\r\n\r\n", "HTTP/1.1 200"),
	flags:    "--set-aside",
}, {
	name: "rsync", packages: "rsync",
	configure: `install -d -o nobody /srv/backup; printf '[backup]\npath = /srv/backup\nread only = no\n' >/etc/rsyncd.conf`,
	write:     "echo item-$n >/tmp/item; rsync /tmp/item $at::backup/$n", read: "rsync -I $at::backup/$n /tmp/item; grep -x item-$n /tmp/item",
	flags: "--carry-directory",
}, {
	name: "dnsmasq", packages: "dnsmasq bind9-dnsutils",
	configure: "echo address=/lab.test/192.0.2.1 >/etc/dnsmasq.d/lab",
	read:      "dig +short +time=2 @$at lab.test | grep 192.0.2.1", control: "kill -USR1 $(cat /run/dnsmasq/dnsmasq.pid)", dialogue: dnsDialogue,
}, {
	name: "snmpd", packages: "snmpd snmp",
	configure: `sed -i '/^agentaddress/d; /^sysLocation/d' /etc/snmp/snmpd.conf; echo rwcommunity private >>/etc/snmp/snmpd.conf`,
	write:     `snmpset -v2c -c private $at 1.3.6.1.2.1.1.6.0 s "$(snmpget -v2c -c private -Oqv $at 1.3.6.1.2.1.1.6.0 | tr -d '"') item-$n."`,
	read:      "snmpget -v2c -c private $at 1.3.6.1.2.1.1.6.0 | grep -F item-$n.", control: "snmpget -v2c -c public localhost 1.3.6.1.2.1.1.3.0",
	flags: "--set-aside",
}, {
	name: "spamd", packages: "spamd spamc",
	configure:  `echo 'OPTIONS="--create-prefs --max-children 2 --helper-home-dir --local --allow-tell -i 0.0.0.0 -A 10.77.0.0/24,127.0.0.1"' >>/etc/default/spamd`,
	write:      `printf 'Subject: offer\nMessage-ID: <%s@lab.test>\n\nitem %s\n' $n $n | spamc -d $at -u ada -L spam | grep learned`,
	read:       `printf 'Subject: offer\nMessage-ID: <%s@lab.test>\n\nitem %s\n' $n $n | spamc -d $at -u ada -L spam | grep already`,
	readsWrite: true,
	control:    "spamc -K -d 127.0.0.1 </dev/null",
	flags:      "--carry-directory --set-aside",
}, {
	name: "munin-node", packages: "munin-node",
	configure: `echo 'allow ^10\.77\..*' >>/etc/munin/munin-node.conf`,
	read:      `printf 'fetch load\nquit\n' | busybox nc $at 4949 | grep load.value`, control: "kill -0 $(cat /run/munin/munin-node.pid)",
	dialogue: overTCP(4949, "", "# munin node", "version\n", "version"),
}, {
	name:      "memcached",
	configure: "sed -i '/^-l /d' /etc/memcached.conf", volatile: true,
	write:   `printf 'set item-%s 0 0 6\r\nstored\r\nquit\r\n' $n | busybox nc $at 11211 | grep STORED`,
	read:    `printf 'get item-%s\r\nquit\r\n' $n | busybox nc $at 11211 | grep stored`,
	control: "/usr/share/memcached/scripts/memcached-tool 127.0.0.1 stats", dialogue: overTCP(11211, "get item-0\r\n", "END"),
}, {
	name: "unbound", packages: "unbound bind9-dnsutils",
	configure: `printf 'server:\n interface-automatic: yes\n access-control: 10.77.0.0/24 allow\n local-data: "lab.test A 192.0.2.1"\n' >/etc/unbound/unbound.conf.d/lab.conf
		echo '. IN DS 20326 8 2 E06D44B80B8F1D39A95C0B0D7C65D08458E880409BBC683457104237C7F8EC8D' | install -o unbound -m 644 /dev/stdin /var/lib/unbound/root.key`,
	read: "dig +short +time=2 @$at lab.test | grep 192.0.2.1", control: "unbound-control status", dialogue: dnsDialogue,
}, {
	name: "lighttpd", packages: "lighttpd",
	read: fetch + "http://$at/", control: "kill -0 $(cat /run/lighttpd.pid)", dialogue: overHTTP(80, "/"),
}, {
	name: "tftpd-hpa", packages: "tftpd-hpa",
	configure: `sed -i 's/--secure/& --create/' /etc/default/tftpd-hpa; chown tftp /srv/tftp`,
	write:     "echo item-$n | busybox tftp -p -l - -r $n $at",
	// The init script does not restart it while a transfer lingers.
	stored:  "busybox tftp -g -l - -r $n $at | grep -x item-$n; until [ $(pgrep -c in.tftpd) = 1 ]; do sleep 0.1; done",
	control: "/etc/init.d/tftpd-hpa status",
	flags:   "--carry-directory",
}, {
	name: "proftpd", packages: "proftpd-core",
	write: ftpPut, read: ftpGet, control: "ftpwho | grep standalone", dialogue: ftpDialogue,
	flags: "--carry-directory --set-aside",
}, {
	name: "mosquitto", packages: "mosquitto-clients",
	configure: `printf 'listener 1883\nallow_anonymous true\n' >/etc/mosquitto/conf.d/lab.conf`,
	write:     "mosquitto_pub" + topic + "-r -m stored", read: "mosquitto_sub" + topic + "-C 1 -W 5 | grep stored",
	// CONNECT and PINGREQ.
	dialogue: overTCP(1883, "\x10\x0d\x00\x04MQTT\x04\x02\x00\x00\x00\x01c", "\x20\x02\x00\x00", "\xc0\x00", "\xd0\x00"),
	flags:    "--set-aside",
}, {
	name: "postgrey", packages: "postgrey",
	configure: `echo 'POSTGREY_OPTS="--inet=0.0.0.0:10023 --delay=1 --auto-whitelist-clients=0"' >>/etc/default/postgrey`,
	write:     greylist + "; sleep 2", read: greylist + " | grep -E 'PREPEND|DUNNO'", readsWrite: true,
	control:  "at=127.0.0.1 n=probe; " + greylist,
	dialogue: overTCP(10023, "request=smtpd_access_policy\nclient_address=192.0.2.1\nclient_name=x\nsender=a@x\nrecipient=b@x\n\n", "action="),
	flags:    "--set-aside",
}, {
	name: "tomcat10", packages: "tomcat10",
	configure: `echo '<% var f = new java.io.File(application.getRealPath("/"), request.getQueryString()); f.createNewFile(); %>' >/var/lib/tomcat10/webapps/ROOT/put.jsp
		chown tomcat /var/lib/tomcat10/webapps/ROOT`,
	write: fetch + "http://$at:8080/put.jsp?item-$n", read: fetch + "http://$at:8080/item-$n", control: fetch + "http://localhost:8080/", dialogue: overHTTP(8080, "/item-0"),
}, {
	name: "freeradius", packages: "freeradius freeradius-utils",
	configure: `cd /etc/freeradius/3.0; printf 'client lab {\nipaddr = 10.77.0.0/24\nsecret = secret\n}\n' >>clients.conf
		sed -i '1i ada Cleartext-Password := "secret"' mods-config/files/authorize`,
	read: "echo User-Name=ada,User-Password=secret | radclient $at auth secret", control: "echo Message-Authenticator=0 | radclient 127.0.0.1 status testing123",
}, {
	name: "influxdb", packages: "influxdb",
	prepare: fetch + "-d 'q=create database lab' http://$at:8086/query",
	write:   fetch + `-d "item_$n value=1" http://$at:8086/write?db=lab`, read: fetch + `-d "q=select * from item_$n" http://$at:8086/query?db=lab | grep values`,
	control: fetch + "http://localhost:8086/ping", dialogue: overHTTP(8086, "/ping"),
	flags: "--set-aside",
}, {
	name: "varnish", packages: "varnish",
	configure: `echo 'vcl 4.1; backend origin { .host = "10.77.0.3:8000"; } sub vcl_backend_response { set beresp.ttl = 1h; }' >/etc/varnish/default.vcl`,
	write:     `echo item-$n >/tmp/cached-$n; busybox httpd -f -p 8000 -h /tmp & trap "kill $!" EXIT; sleep 0.3; ` + fetch + "http://$at:6081/cached-$n http://$at:6081/cached-0",
	read:      fetch + "http://$at:6081/cached-$n | grep -x item-$n", volatile: true,
	control: "varnishadm status | grep running; varnishstat -1 -f MAIN.uptime", dialogue: overHTTP(6081, "/cached-0"),
	flags: "--set-aside",
}}

const greylist = `printf 'request=smtpd_access_policy\nclient_address=192.0.2.1\nclient_name=x\nsender=a@x\nrecipient=item@%s.test\n\n' $n | busybox nc $at 10023 | grep action=`
