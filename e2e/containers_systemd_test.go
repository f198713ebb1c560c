package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// systemdContainerLab is like containerLab, on hosts that run systemd. Docker and Podman use its cgroup driver.
func systemdContainerLab(t *testing.T, runtime string, variables ...string) site {
	t.Helper()
	testenv.Long(t)
	for _, program := range []string{"runc", "busybox", "jq", "podman"} {
		need(t, program)
	}
	s, shared := unitLab(t), t.TempDir()
	for _, name := range []string{"host-a", "host-b"} { // systemd's mount namespace has its own /tmp
		on(s.ctx, t, name, "cp", "-r", script(t, "container-host.sh"), shared+"/.", "/srv/local")
		s.sh(name, strings.Join(variables, " ")+" COVER=/var/cache CGROUPS=systemd DATA_DIR=/var/lib/pagurus-agent systemd-run --scope sh /srv/local/container-host.sh "+runtime+" /srv/local")
		on(s.ctx, t, name, "cp", "/srv/local/image.tar", shared)
	}
	return s
}

// refusedInService runs a command as a service. The script name prints the container's name once it runs.
func (s site) refusedInService(unit, command, name string) {
	s.run(unit, func(s site) {
		s.sh("host-a", "systemd-run -p Restart=always -u "+unit+" "+command)
		s.await("host-a", name)
		s.refused("--container "+s.sh("host-a", name), migrate.CodeWorkload, unit+".service")
	})
}

func labelled(test string) string {
	return "/run/rt ps --format {{.Names}} -f label=test=" + test + " | grep ."
}

// foregroundClients is for Podman and Docker.
func foregroundClients(s site) {
	const run = "/run/rt run --rm --pull never -l test=%s localhost/test sleep 1000"
	s.refusedInService("named", fmt.Sprintf(run, "named --name web"), labelled("named"))
	s.refusedInService("unnamed", fmt.Sprintf(run, "unnamed"), labelled("unnamed"))
	s.refusedInService("script", "sh -c '"+fmt.Sprintf(run, "script --name=job")+"; exit 1'", labelled("script"))
	s.run("unrelated", func(s site) {
		s.sh("host-a", runImage+"--name sleep localhost/test sleep 1000")
		s.move("host-b", "--container sleep")
	})
}

// Docker has a capability here that the agent lacks (see boot).
func TestContainerDockerWithSystemd(t *testing.T) {
	testenv.Long(t)
	need(t, "dockerd")
	s := systemdContainerLab(t, "docker")
	s.run("moves", func(s site) {
		c := s.startCounter(dockerLike)
		s.move("host-b", "--container counter")
		c.runs(s, "host-b")
	})
	// The mock has Compose's command line, and sets its labels.
	s.sh("host-a", "mkdir /run/shop; echo '"+runImage+"-l test=compose -l com.docker.compose.project=shop "+
		"-l com.docker.compose.project.working_dir=/run/shop localhost/test sleep 1000; sleep 1000; exit' >/run/docker-compose")
	s.refusedInService("compose", "-p WorkingDirectory=/run/shop sh /run/docker-compose up", labelled("compose"))
	foregroundClients(s)
}

func TestContainerPodmanWithSystemd(t *testing.T) {
	s := systemdContainerLab(t, "podman")
	s.run("managed", staysManaged)
	s.run("scope", func(s site) {
		for _, name := range []string{"host-a", "host-b"} { // the health check's timer runs Podman without options
			s.sh(name, `printf '[storage]\ndriver="%s"\ngraphroot="%s"\nrunroot="%s"\n' \
				$(/run/rt info -f '{{.Store.GraphDriverName}} {{.Store.GraphRoot}} {{.Store.RunRoot}}') >/run/storage.conf
				mv /run/storage.conf /etc/containers`)
		}
		const healthy = "/run/rt inspect -f {{.State.Health.Status}} scoped | grep -x healthy"
		s.sh("host-a", runImage+"--name scoped --health-cmd true --health-interval 1h localhost/test sleep 1000")
		s.await("host-a", healthy)
		var r migrate.Report
		if code, stderr := s.ctl(&r, "move --from host-a --to host-b --container scoped --rehearse"); code != 0 {
			s.t.Fatalf("rehearsal: exit code %d: %s", code, stderr)
		}
		s.settled(r.ID)
		s.move("host-b", "--container scoped")
		s.await("host-b", healthy)
		s.sh("host-b", `systemctl restart migrate-agent; systemctl daemon-reload
			set -- $(/run/rt inspect -f '{{.Id}} {{.State.Pid}} {{.State.ConmonPid}}' scoped)
			grep "^0::/machine.slice/libpod-$1.scope" /proc/$2/cgroup; grep "^0::/machine.slice/libpod-conmon-$1.scope" /proc/$3/cgroup
			/run/rt healthcheck run scoped`)
		s.await("host-b", `systemctl show -P SubState "$(/run/rt inspect -f {{.Id}} scoped)*.timer" | grep -x waiting`)
		s.await("host-a", "! systemctl list-units | grep libpod-")
		s.await("host-c", "migratectl ps --host host-b")
	})
	s.refusedInService("conmon", "-p Type=forking -p PIDFile=/run/conmon.pid "+runImage+"--conmon-pidfile /run/conmon.pid -l test=conmon localhost/test sleep 1000", labelled("conmon"))
	foregroundClients(s)
}

func TestContainerCtrAndRuncWithSystemd(t *testing.T) {
	testenv.Long(t)
	need(t, "containerd")
	s := systemdContainerLab(t, "containerd")
	const run = "/run/rt run --null-io --cpu-shares 0 "
	s.refusedInService("ctr", run+"--rm localhost/test:latest web sleep 1000", "/run/rt task ls | grep RUNNING | grep -ow web")
	for _, name := range []string{"host-a", "host-b"} {
		s.sh(name, `mkdir -p /srv/local/bundle/rootfs; cd /srv/local/bundle; cp /usr/bin/busybox rootfs/sleep; runc spec
			jq '.process |= (.terminal = false | .args = ["/sleep", "1000"])' config.json >new; mv new config.json`)
	}
	const runc, running = "-p StandardOutput=null runc run -b /srv/local/bundle ", "runc list | grep running | grep -ow "
	s.refusedInService("foreground", runc+"front", running+"front")
	s.refusedInService("forking", "-p Type=forking -p PIDFile=/run/back.pid "+runc+"-d --pid-file /run/back.pid back", running+"back")
	s.run("unrelated", func(s site) {
		s.sh("host-a", run+"-d localhost/test:latest sleep sleep 1000; runc run -d -b /srv/local/bundle free </dev/null >/dev/null 2>&1")
		s.move("host-b", "--container sleep")
		s.move("host-b", "--container free")
	})
}
