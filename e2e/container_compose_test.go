package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// postgresFiles returns the directory of PostgreSQL's programs, and what an image needs to run them.
func postgresFiles(t *testing.T) (bin, files string) {
	t.Helper()
	servers, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres") // the pattern is well-formed
	if len(servers) == 0 {
		need(t, "postgres")
	}
	bin = filepath.Dir(servers[len(servers)-1])
	return bin, fmt.Sprintf("%[1]s/postgres %[1]s/initdb %[2]s/plpgsql.so %[2]s/dict_snowball.so /usr/share/postgresql /usr/share/zoneinfo/UTC", bin, filepath.Dir(bin)+"/lib")
}

// TestContainerCompose migrates a project of nginx, Python and PostgreSQL under a client, and then uses Compose on it.
func TestContainerCompose(t *testing.T) {
	need(t, "/usr/sbin/nginx")
	python, err := filepath.EvalSymlinks("/usr/bin/python3")
	if err != nil {
		need(t, "/usr/bin/python3")
	}
	bin, files := postgresFiles(t)
	s := stack{runtime: "docker", a: current}.lab(t, files+" /usr/sbin/nginx /usr/bin/python3 /usr/lib/"+filepath.Base(python))
	s.onBoth("cp -r " + script(t, "shop") + " /srv/local; echo POSTGRES=" + bin + " >/srv/local/shop/.env")
	const compose = "cd /srv/local/shop; /run/rt compose "
	address := databaseAddress.Addr().String()
	addAddress(s.ctx, t, databaseAddress, "host-a")
	s.sh("host-b", "/run/rt network create other") // takes one of the project's subnets
	s.sh("host-a", compose+"up -d")
	order := "curl -fsS --noproxy '*' http://" + address + ":8080/order"
	s.await("host-c", order)

	var c migrate.Check
	s.ctl(&c, "check --from host-a --to host-b --container shop-db-1")
	if len(c.Blockers) != 1 || commandIn(t, c.Blockers[0]) != "migratectl move --project shop --from host-a --to host-b" {
		t.Errorf("the blockers of the database alone are %v", c.Blockers)
	}

	stop := t.TempDir() + "/stop"
	client, err := bed.Start(s.ctx, "client", "/usr/bin/python3", script(t, "shop/client.py"), address, stop, "$ASK")
	if err != nil {
		t.Fatal(err)
	}
	served := func() {
		t.Helper()
		before := strings.Count(client.Output(), "\n")
		if s.until("orders", func() bool { return strings.Count(client.Output(), "\n") > before+50 || !client.Alive() }); !client.Alive() {
			t.Fatalf("the client has failed: %s\n%s", client.Output()[max(len(client.Output())-1000, 0):], s.onEither(compose+"logs -n 10"))
		}
	}
	served()
	for _, to := range []string{"host-b", "host-a", "host-b"} {
		s.move(to, "--project shop --with-address "+address)
		served()
		s.want(to, compose+"ps --format '{{.Service}} {{.State}}' | sort | xargs", "app running db running web running")
		s.want(opposite(to), compose+"ps -aq", "")
		s.sh(to, compose+"logs app | grep -q order")
		s.await(to, compose+"ps db | grep '(healthy)'")
		s.sh(to, compose+"up -d 2>&1 | tee /run/up; ! grep -i 'creat\\|warn' /run/up") // it finds nothing to change
	}
	if err := os.WriteFile(stop, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s.until("the client to end", func() bool { return !client.Alive() })
	lines := strings.Fields(client.Output())
	if lines[len(lines)-1] != "done" {
		t.Fatalf("the client has failed: %s", client.Output())
	}
	s.sh("host-b", compose+"restart")
	s.await("host-c", order+" | awk '{ exit $1 <= "+lines[len(lines)-2]+" }'; "+order)
	s.sh("host-b", compose+"down -v")
	s.want("host-b", "/run/rt ps -aq; /run/rt volume ls -q; /run/rt network ls -qf name=shop", "")
}

// onEither returns what a script prints on both hosts, for a failure's message.
func (s site) onEither(script string) (all string) {
	for _, name := range bothHosts {
		out, _ := s.exec(name, script)
		all += out
	}
	return all
}

// TestContainerSidecars checks that Compose keeps the containers whose services refer to another's ID, and that a drain
// sends a port on the loopback address to the host of its proxy.
func TestContainerSidecars(t *testing.T) {
	const project = `services:
  vpn: {image: localhost/test, command: "httpd -f -h /etc", ipc: shareable, volumes: ["data:/data"], ports: ["127.0.0.1:8765:80"]}
  app: {image: localhost/test, command: ["sh", "-c", "sleep $$((1<<10)) && :"], network_mode: "service:vpn", env_file: app.env, deploy: {replicas: 1}}
  log: {image: localhost/test, command: "sleep ${TIME}", ipc: "service:vpn", profiles: [extra]}
  backup: {image: localhost/test, command: "sleep 1000", volumes_from: [vpn]}
volumes: {data: {}}`
	const up = "cd /srv/local/app; /run/rt compose --profile extra up -d 2>&1"
	s := stack{runtime: "docker", a: current}.lab(t, "")
	s.sh("host-a", "mkdir /srv/local/app; cd /srv/local/app; echo TIME=1000 | tee .env app.env; echo "+migrate.ShellQuote(project)+" >compose.yaml; "+up)
	for _, to := range []string{"host-b", "host-a"} {
		r := s.move(to, "--project app")
		if out := s.sh(to, up); strings.Contains(strings.ToLower(out), "creat") || !warnsOf(r, "local listeners: 127.0.0.1:8765") {
			t.Fatalf("%s\n%v", out, r.Warnings)
		}
	}
	s.sh("host-a", "cd /; UPSTREAM=http://127.0.0.1:8765 setsid -f sleep 1001 </dev/null >/dev/null 2>&1")
	var d migrate.Drain
	if code, stderr := s.ctl(&d, "drain host-a --project app"); code != 0 || len(d.Trees) != 2 || d.Trees[0].Cohort == 0 || d.Trees[0].To != d.Trees[1].To {
		t.Errorf("exit code %d: %s%+v", code, stderr, d.Trees)
	}
}
