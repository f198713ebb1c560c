package e2e

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

const (
	webAddress, mailAddress, notesAddress = "10.77.0.121", "10.77.0.122", "10.77.0.123"

	// shopProgram has one connection to PostgreSQL, and gets a new one from nginx for each request.
	shopProgram = `import http.server, subprocess
db = subprocess.Popen(["psql", "-Atq", "postgres"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        db.stdin.write(b"insert into orders values (1) returning n;\n")
        self.send_response(200 if db.stdout.readline() else 500)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", 8000), Shop).serve_forever()`

	notesProject = `services:
  db: {image: localhost/test, command: "nc -ll -p 7000 -e /usr/bin/sqlite3 -interactive /data/notes.db", ports: ["7000:7000"], volumes: ["./data:/data"]}`

	mixedUnits = "nginx shop postgresql postgresql@15-main postfix postfix@- dovecot"
	runSQL     = "runuser -u postgres -- psql -Atc "
)

// mixedHost installs and runs once the same services on both hosts, and leaves them running on host-a.
func mixedHost(t *testing.T) site {
	t.Helper()
	s := dockerServicesLab(t, "/usr/bin/sqlite3")
	s.onBoth(addUser + `; echo 'disable_plaintext_auth = no' >/etc/dovecot/local.conf
		sed -i 's,try_files .*404;,proxy_pass http://127.0.0.1:8000;,' /etc/nginx/sites-available/default
		useradd --system --uid 900 --gid nogroup shop; printf '%s\n' ` + migrate.ShellQuote(shopProgram) + ` >/usr/local/lib/shop.py
		printf '[Unit]\nAfter=postgresql.service\n[Service]\nUser=shop\nExecStart=/usr/bin/python3 /usr/local/lib/shop.py\n[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/shop.service
		systemctl daemon-reload; systemctl start postgresql@15-main; ` + runSQL + `'create user shop superuser; create table orders (n int)'
		systemctl start ` + mixedUnits)
	s.sh("host-b", "systemctl stop "+mixedUnits)
	s.sh("host-a", `systemctl enable nginx shop postgresql postfix dovecot; mkdir -p /srv/notes/data; cd /srv/notes
		sqlite3 data/notes.db 'pragma journal_mode=wal; create table notes (n)'; echo `+migrate.ShellQuote(notesProject)+" >compose.yaml; /run/rt compose up -d")
	for _, address := range []string{webAddress, mailAddress, notesAddress} {
		s.sh("host-c", "migratectl address add --host host-a "+address+"/24")
	}
	return s
}

// TestCensusDrain drains and refills a host whose services depend on each other, with the policies of one dry run.
func TestCensusDrain(t *testing.T) {
	s := mixedHost(t)
	s.run("system daemons", hintsSpareDaemons)
	connect := func(address string, d dialogue) connectedClient { return s.connect("at="+address+"; "+d.command, d) }
	web := connect(webAddress, overHTTP(80, "/"))
	smtp := connect(mailAddress, overTCP(25, "", "220 ", "EHLO client.lab.test\r\n", "250 ",
		"MAIL FROM:<bob@lab.test>\r\nRCPT TO:<ada@localhost>\r\nDATA\r\nSubject: order\r\n\r\ntext\r\n.\r\n", "queued"))
	s.await("host-a", "test -s /var/mail/ada")
	imap := connect(mailAddress, imapDialogue)
	notes := connect(notesAddress, overTCP(7000, "insert into notes values (1) returning 'st' || 'ored';\n", "stored"))

	plan, _ := s.exec("host-c", "migratectl drain host-a --dry-run") // it exits with 2
	t.Log(plan)
	policies := strings.Join(regexp.MustCompile(`(?m)^  migratectl policy set .*`).FindAllString(plan, -1), "\n")
	if regexp.MustCompile(`--accept|--restartable|--leave-directory /(home|var/mail)|--carry-directory /srv/notes`).MatchString(policies) {
		t.Fatalf("the policies give something up, or take the data of others:\n%s", policies)
	}
	s.sh("host-c", policies)
	if out := s.sh("host-c", "migratectl drain host-a"); !strings.Contains(out, "host-a is safe to reboot") {
		t.Fatal(out)
	}
	s.activeOn("host-b", "nginx", "shop", "postgresql@15-main", "postfix@-", "dovecot")
	s.sh("host-c", "migratectl undrain host-a --move-back")
	s.await("host-b", "! systemctl is-active nginx shop postgresql@15-main postfix@- dovecot")

	imap.finish()
	for query, client := range map[string]connectedClient{
		runSQL + "'select count(*) from orders'":                        web,
		"doveadm search -u ada subject order | wc -l":                   smtp,
		"sqlite3 /srv/notes/data/notes.db 'select count(*) from notes'": notes,
	} {
		s.await("host-a", fmt.Sprintf("n=$(%s); echo $n; test $n = %d", query, client.finish()))
	}
}

func hintsSpareDaemons(s site) {
	s.install("watcher.service\n[Unit]\nWants=dbus.service\n[Service]\nProtectSystem=strict\nProtectHome=yes\nExecStart=sh -c 'dbus-monitor --system & /run/rt events'")
	s.await("host-a", "systemctl start watcher; ss -Hxp | grep dbus-monitor; ss -Hxp | grep '\"docker\"'")
	out, _ := s.exec("host-c", "migratectl check --all --from host-a --unit watcher")
	if strings.Contains(out, "--with ") || !strings.Contains(out, "dbus-daemon") || !strings.Contains(out, "dockerd") || !strings.HasSuffix(out, "--unix-sockets close") {
		s.t.Error(out)
	}
}
