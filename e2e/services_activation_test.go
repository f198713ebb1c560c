package e2e

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestServiceActivation covers socket activation, the watchdog and stored descriptors.
func TestServiceActivation(t *testing.T) {
	s := servicesLab(t)
	address := alongFault.Addr().String()
	s.sh("host-c", "migratectl address add --host host-a "+alongFault.String())
	s.run("all at once", func(s site) { testActivated(s, address) })
	s.run("gunicorn", func(s site) {
		s.onBoth(`printf 'def app(env, start):\n start("200 OK", []); return [b"ok"]\n' >/usr/local/lib/site1.py`)
		s.install("web.service\n[Unit]\nRequires=web.socket\n[Service]\nType=notify\nUser=www-data\nExecStart=gunicorn --workers 2 --chdir /usr/local/lib site1:app",
			"web.socket\n[Socket]\nListenStream=8000\n[Install]\nWantedBy=sockets.target")
		s.onBoth("systemctl enable --now web.socket") // the destination's is in use already
		const get = "curl -fsS --noproxy '*' http://127.0.0.1:8000/"
		s.want("host-a", get, "ok")
		s.move("host-b", "--unit web --rehearse")
		s.want("host-b", "systemctl is-active web.socket; systemctl show -P ActiveState web", "active\ninactive")
		s.move("host-b", "--unit web --transfer-boot")
		s.activeOn("host-b", "web", "web.socket")
		s.want("host-b", get+"; systemctl stop web 2>/dev/null; "+get, "okok")
		s.reboot()
		s.want("host-b", get, "ok")
		s.activeOn("host-b", "web", "web.socket")
	})
}

func testActivated(s site, address string) {
	program, err := os.ReadFile("testdata/services/activated.py")
	if err != nil {
		s.t.Fatal(err)
	}
	s.onBoth("printf %s " + migrate.ShellQuote(string(program)) + " >/usr/local/lib/activated.py")
	s.install("activated.service\n[Service]\nType=notify\nWatchdogSec=8\nRestart=always\nFileDescriptorStoreMax=4\nExecStart=python3 /usr/local/lib/activated.py",
		fmt.Sprintf("activated.socket\n[Socket]\nListenStream=%[1]s:7001\nListenDatagram=%[1]s:7002\nListenStream=/run/activated/socket", address))
	s.sh("host-a", "systemctl start activated.socket activated")
	pid := s.sh("host-a", "systemctl show -P MainPID activated")
	var answers atomic.Int64
	main := pid
	// Each answer has the main process, the value of the closed file, and the counter of the open one.
	check := func(got string, err error) error {
		if want := fmt.Sprint(main, " ", pid, " ", answers.Add(1)); err != nil || strings.TrimSpace(got) != want {
			return fmt.Errorf("got %q and %v, want %q", got, err, want) //nolint:errorlint // it may be nil
		}
		return nil
	}
	ask := func(protocol string, port int) error {
		return check(host(s.t, "client").Exec(s.ctx, "bash", "-ec", fmt.Sprintf("exec 3<>/dev/%s/%s/%d; [ %[1]s = tcp ] || echo >&3; head -n 1 <&3", protocol, address, port)))
	}
	runs := func(s site, name string) {
		s.t.Helper()
		s.activeOn(name, "activated", "activated.socket")
		s.want(name, "systemctl show -p WatchdogUSec,NFileDescriptorStore,StatusText activated | sort", "NFileDescriptorStore=2\nStatusText=serving\nWatchdogUSec=8s")
		local := `python3 -c 'import socket; s = socket.socket(socket.AF_UNIX); s.connect("/run/activated/socket"); print(s.recv(100).decode())'`
		for _, err := range []error{ask("tcp", 7001), ask("udp", 7002), check(s.exec(name, local))} {
			if err != nil {
				s.t.Fatal(err)
			}
		}
	}
	runs(s, "host-a")
	s.move("host-b", "--unit activated --rehearse")
	runs(s, "host-a")
	for _, to := range []string{"host-b", "host-a"} {
		var asking sync.WaitGroup
		var done atomic.Bool
		asking.Go(func() {
			for !done.Load() {
				if err := ask("tcp", 7001); err != nil {
					s.t.Error(err)
					return
				}
			}
		})
		func() {
			defer asking.Wait()
			defer done.Store(true)
			s.move(to, "--unit activated")
		}()
		runs(s, to)
	}

	// A freeze that outlasts the watchdog does no harm.
	var r migrate.Report
	s.sh("host-b", "printf committing >/run/pagurus/hold")
	s.ctl(&r, "move --detach --from host-a --to host-b --unit activated")
	s.await("host-b", "test ! -e /run/pagurus/hold; pgrep -x -r T migrate-agent")
	s.sh("host-b", "sleep 9; kill -CONT $(pgrep -x migrate-agent)")
	s.settled(r.ID)
	runs(s, "host-b")

	// The watchdog works there, and the next start gets the sockets and the stored files.
	s.sh("host-b", "kill -STOP "+pid)
	s.await("host-b", "test $(systemctl show -P NRestarts activated) = 1 && systemctl is-active activated")
	main = s.sh("host-b", "systemctl show -P MainPID activated")
	runs(s, "host-b")

	s.move("host-a", "--unit activated")
	s.killAgents("--unit activated", killAgent(s), runs)
}

func killAgent(s site) func(name string) {
	return func(name string) {
		s.sh(name, "systemctl reset-failed migrate-agent; systemctl kill --kill-whom=main --signal=KILL migrate-agent")
	}
}
