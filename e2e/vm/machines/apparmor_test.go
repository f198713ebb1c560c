package machines

import "testing"

// labels prints the distinct labels of the threads of process $pid.
const labels = `sort -u /proc/$pid/task/*/attr/current`

// A default Docker container stays under docker-default, as do processes that exec starts in it.
func testDockerProfile(t *testing.T, c cluster) {
	c.startContainer()
	stop := c.startClients(containerServer, 5)
	for _, way := range [][2]host{{c.a, c.b}, {c.b, c.a}} {
		from, to := way[0], way[1]
		from.sh("migratectl move --container web --with-address " + containerIP + " --to " + to.Name)
		to.want(`pid=$(docker inspect --format '{{.State.Pid}}' web); `+labels+"; "+limit("memory.max"), "docker-default (enforce)\n134217728")
	}
	stop()
	c.a.want(`docker exec --detach web /counter :81
		until pid=$(pgrep -xf '/counter :81'); do sleep 1; done; `+labels, "docker-default (enforce)")
	c.a.want(`docker restart web >/dev/null; pid=$(docker inspect --format '{{.State.Pid}}' web); `+labels, "docker-default (enforce)")
	c.awaitServer(containerServer)
	c.wantNoDenials()
	c.a.sh("docker rm --force web; migratectl address rm " + containerIP)
}

// limit prints a limit of the cgroup of process $pid.
func limit(file string) string { return "cat /sys/fs/cgroup$(cut -d: -f3 /proc/$pid/cgroup)/" + file }

// A container of Podman and crun keeps its profile and its limits, also after a restart.
func testPodmanProfile(t *testing.T, c cluster) {
	c.copyImage("podman")
	c.a.sh("migratectl address add " + containerIP + "/24 --host host-a")
	c.a.sh("podman network create --disable-dns shop") // the default network overlaps that of the machines
	c.a.sh("podman run --detach --network shop --name web --memory 128m --pids-limit -1 --publish 8080:80 counter /counter :80")
	c.awaitServer(containerServer)
	view := `pid=$(podman inspect --format '{{.State.Pid}}' web); basename $(podman inspect --format '{{.OCIRuntime}}' web)
		` + labels + " | sed 's/-[0-9.]* / /'; " + limit("memory.max") + "; " + limit("pids.max")
	const want = "crun\ncontainers-default (enforce)\n134217728\nmax"
	c.a.want(view, want)
	stop := c.startClients(containerServer, 5)
	for _, way := range [][2]host{{c.a, c.b}, {c.b, c.a}} {
		way[0].sh("migratectl move --container web --with-address " + containerIP + " --to " + way[1].Name)
		way[1].want(view, want)
	}
	stop()
	c.a.want("podman restart web >/dev/null; "+view, want)
	c.awaitServer(containerServer)
	c.wantNoDenials()
	c.a.sh("podman rm --force --time 0 web; migratectl address rm " + containerIP)
}

// A Quadlet service that waits for its health check starts on the destination, where that check must wait for the commit.
func testQuadlet(t *testing.T, c cluster) {
	c.both(`printf '%s\n' [Container] Image=docker.io/library/counter ContainerName=site 'Exec=/counter :80' Network=none Volume=/usr/bin/busybox:/bin/sh:ro \
		HealthCmd=true HealthInterval=1m Notify=healthy [Service] Restart=always TimeoutStartSec=10m [Install] WantedBy=multi-user.target >/etc/containers/systemd/site.container
		systemctl daemon-reload`)
	c.a.sh("systemctl start site; migratectl move --unit site --transfer-boot --to host-b")
	c.b.want(`until [ "$(podman inspect --format '{{.State.Health.Status}}' site)" = healthy ]; do sleep 5; done; systemctl is-active site`, "active")
	c.a.want(`while [ -e /run/systemd/system/site.service.d ]; do sleep 1; done; systemctl start site; systemctl show --value --property ActiveState site`, "inactive")
	c.both("systemctl stop site; rm -rf /etc/containers/systemd/site.container /etc/systemd/system/site.service.d; systemctl daemon-reload; systemctl reset-failed")
}

// confinedUnits installs two services that run as root under profiles which allow only what the program needs: no
// capability, no ptrace and nothing else in /proc. One profile is attached to a path, and the other named in the unit.
const confinedUnits = `
cp /srv/counter /srv/attached
rules='network inet, network inet6, signal (receive), signal set=(urg,term), /srv/{counter,attached} mr, /proc/sys/net/core/somaxconn r,
	/sys/kernel/mm/** r, /sys/fs/cgroup/** r, /proc/*/{cgroup,mountinfo} r,'
printf '%s\n' "profile named { $rules }" "profile attached /srv/attached { $rules }" >/etc/apparmor.d/counter
apparmor_parser --replace /etc/apparmor.d/counter
cd /etc/systemd/system
printf '[Service]\nExecStart=/srv/counter :7001\nAppArmorProfile=named\nNoNewPrivileges=yes\n' >named.service
printf '[Service]\nExecStart=/srv/attached :7001\n' >attached.service
systemctl daemon-reload`

func testUnitProfiles(t *testing.T, c cluster) {
	const ip, server = "10.88.0.103", "10.88.0.103:7001"
	c.upload("counter", "/srv/counter")
	c.both(confinedUnits)
	c.a.sh("migratectl address add " + ip + "/24 --host host-a")
	for i, unit := range []string{"named", "attached"} {
		from, to := []host{c.a, c.b}[i], []host{c.b, c.a}[i]
		unitLabels := "pid=$(systemctl show --value --property MainPID " + unit + "); " + labels
		from.sh("systemctl start " + unit)
		c.awaitServer(server)
		stop := c.startClients(server, 5)
		from.sh("migratectl move --unit " + unit + " --with-address " + ip + " --to " + to.Name)
		to.want(unitLabels, unit+" (enforce)")
		stop()
		to.sh("systemctl restart " + unit)
		c.awaitServer(server)
		to.want(unitLabels, unit+" (enforce)")
		to.sh("systemctl stop " + unit)
	}
	c.a.sh("migratectl address rm " + ip)
	c.wantNoDenials()
}
