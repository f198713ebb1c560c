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
		to.want(`pid=$(docker inspect --format '{{.State.Pid}}' web); `+labels, "docker-default (enforce)")
	}
	stop()
	c.a.want(`docker exec --detach web /counter :81
		until pid=$(pgrep -xf '/counter :81'); do sleep 1; done; `+labels, "docker-default (enforce)")
	c.a.want(`docker restart web >/dev/null; pid=$(docker inspect --format '{{.State.Pid}}' web); `+labels, "docker-default (enforce)")
	c.awaitServer(containerServer)
	c.wantNoDenials()
	c.a.sh("docker rm --force web; migratectl address rm " + containerIP)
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
