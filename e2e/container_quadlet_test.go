package e2e

import (
	"fmt"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestContainerQuadlet migrates a container together with the service that Quadlet generates for it.
func TestContainerQuadlet(t *testing.T) {
	testenv.Long(t)
	need(t, currentRuntimes+"/libexec/podman/quadlet")
	s := systemdContainerLab(t, "podman", current, "OCI=crun")
	const file = `[Container]
Image=localhost/test
ContainerName=counter
Exec=sh /counter
Environment="FILES=/layer /dev/shm/count /data/count"
Volume=counts.volume:/data
Volume=/cache
Volume=/srv/local/counter:/counter:ro
Network=shop.network
HealthCmd=true
[Service]
Restart=always
ExecStopPost=/bin/touch /run/stopped
[Install]
WantedBy=default.target`
	s.onBoth("echo '" + counter + "' >/srv/local/counter")
	install := fmt.Sprintf(`mkdir -p /etc/containers/systemd; cd /etc/containers/systemd
		echo '%s' >tally.container; echo '[Volume]' >counts.volume; echo '[Network]' >shop.network; systemctl daemon-reload`, file)
	s.onBoth(`mkdir /run/generators; cd /run/generators
		printf '#!/bin/sh\nPODMAN=/usr/local/sbin/podman exec %s "$@"\n' ` + currentRuntimes + `/libexec/podman/quadlet >quadlet; chmod +x quadlet`)
	s.sh("host-a", install)
	defer func() {
		if t.Failed() {
			t.Log(s.onEither("journalctl -o cat | grep -Ev '^[-0-9a-f]{36} |^time=' | tail -n 15"))
		}
	}()
	quadlet := dockerLike
	quadlet.start, quadlet.files = "systemctl start tally", "/layer /dev/shm/count /data/count"
	c := s.startCounter(quadlet)
	s.refused("--unit tally", migrate.CodeWorkload, "tally.service, which runs the container, is not-found")
	s.sh("host-b", install)
	const dropIn = "/run/systemd/system/tally.service.d"
	s.onBoth("mkdir " + dropIn + "; printf '[Service]\\nRuntimeMaxSec=1d\\n' >" + dropIn + "/limit.conf; systemctl daemon-reload")
	s.refused("--unit tally", migrate.CodeWorkload, "tally.service has RuntimeMaxSec=1d")
	s.onBoth("rm -r " + dropIn + "; systemctl daemon-reload")

	var r migrate.Report
	if code, stderr := s.ctl(&r, "move --from host-a --to host-b --unit tally --rehearse"); code != 0 || !warnsOf(r, "second copy at boot") {
		t.Fatalf("rehearsal: exit code %d, warnings %v: %s", code, r.Warnings, stderr)
	}
	s.settled(r.ID)
	const state = "systemctl show -P ActiveState tally; ls /run/stopped /run/systemd/system/tally.service.d 2>/dev/null || :"
	s.want("host-b", state+"; /run/rt ps -aq", "inactive")
	for to, flags := range []string{"--unit tally", "--container counter", "--unit tally"} {
		to := bothHosts[1-to%2]
		s.move(to, flags+" --transfer-boot")
		c.runs(s, to)
		s.want(to, state+"; test $(systemctl show -P MainPID tally) = $(/run/rt inspect -f {{.State.ConmonPid}} counter)", "active")
		s.sh(to, "/run/rt healthcheck run counter")
		s.want(opposite(to), "systemctl start tally; "+state, "inactive") // as its next boot would
	}
	s.sh("host-b", "/run/rt exec counter kill 1 || :")
	s.await("host-b", "test -e /run/stopped; /run/rt exec counter tail -n 1 /data/count | grep -v "+c.token+"; /run/rt exec counter grep -q "+c.token+" /data/count")
	s.sh("host-b", "systemctl restart tally; /run/rt exec counter true; systemctl stop tally")
	s.want("host-b", "/run/rt ps -aq", "")
}
