package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// A site runs scripts on the hosts of a lab that has a container runtime or systemd.
type site struct {
	t   *testing.T
	ctx context.Context
	// exec runs a script on a host.
	exec func(host, script string) (string, error)
}

// containerLab starts a lab in which /run/rt is the runtime's command. The image has busybox and the programs.
func containerLab(t *testing.T, runtime, programs string) site {
	t.Helper()
	return stack{runtime: runtime}.lab(t, programs)
}

// currentRuntimes has today's releases; see tools/install-runtimes.
const currentRuntimes = "/opt/pagurus-runtimes"

// A stack is a container runtime, with the variables of container-host.sh for each host.
type stack struct{ name, runtime, a, b string }

const current = "CURRENT=" + currentRuntimes

func (k stack) environment(t *testing.T, host string) string {
	t.Helper()
	variables := map[string]string{"host-a": k.a, "host-b": cmp.Or(k.b, k.a)}[host]
	if variables != "" {
		need(t, currentRuntimes+"/bin/dockerd")
	}
	return variables
}

func (k stack) lab(t *testing.T, programs string) site {
	t.Helper()
	testenv.Long(t)
	return k.start(t, programs)
}

// start is lab for a test that also runs in the short tier.
func (k stack) start(t *testing.T, programs string) site {
	t.Helper()
	return k.startIn(t, programs, anotherLabWith)
}

// startIn is start for a lab that a function creates.
func (k stack) startIn(t *testing.T, programs string, create func(context.Context, *testing.T, lab.Options)) site {
	t.Helper()
	runtime := k.runtime
	for _, program := range []string{"runc", "busybox", "jq", strings.Replace(runtime, "docker", "dockerd", 1)} {
		need(t, program)
	}
	if runtime != "runc" {
		need(t, "podman") // builds the image
	}
	ctx, shared := limit(t, 20*time.Minute), t.TempDir()
	create(ctx, t, lab.Options{Bin: bed.Bin, Coordinators: 1, Disk: t.TempDir()})
	for _, name := range []string{"host-a", "host-b"} {
		on(ctx, t, name, slices.Concat([]string{"env", "PROGRAMS=" + programs}, strings.Fields(k.environment(t, name)), []string{"sh", script(t, "container-host.sh"), runtime, shared})...)
	}
	return labSite(ctx, t)
}

// labSite runs scripts directly on the hosts of the current lab.
func labSite(ctx context.Context, t *testing.T) site {
	return site{t, ctx, func(name, script string) (string, error) {
		return bed.Lab.Hosts()[name[len(name)-1]-'a'].Exec(ctx, "env", "PATH="+bed.Bin+":/usr/local/sbin:/usr/bin:/usr/sbin", "sh", "-ec", "exec 2>&1; "+script)
	}}
}

func (s site) run(name string, test func(site)) {
	s.t.Run(name, func(t *testing.T) { test(site{t, s.ctx, s.exec}) })
}

func (s site) sh(host, script string) string {
	s.t.Helper()
	out, err := s.exec(host, script)
	if err != nil {
		s.t.Fatalf("on %s: %v: %s", host, err, out)
	}
	return strings.TrimSpace(out)
}

func (s site) until(what string, holds func() bool) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, testenv.Timeout)
	defer cancel()
	if err := testbed.Await(ctx, what, func() (bool, error) { return holds(), nil }); err != nil {
		s.t.Fatalf("%v%s", err, bed.Logs("host-a", "host-b"))
	}
}

func (s site) await(host, script string) {
	s.t.Helper()
	for deadline, pause := time.Now().Add(testenv.Timeout), 10*time.Millisecond; ; pause = min(2*pause, 500*time.Millisecond) {
		out, err := s.exec(host, script)
		if err == nil {
			return
		} else if time.Now().After(deadline) || !wait.Sleep(s.ctx, pause) {
			s.t.Fatalf("%s never passes %s: %s%s", host, script, out, bed.Logs("host-a", "host-b"))
		}
	}
}

// ctl runs migratectl on host-c. With exit code 0, 2 or 3 it decodes the output into document.
func (s site) ctl(document any, args string) (code int, stderr string) {
	s.t.Helper()
	out := s.sh("host-c", "set -f +e; migratectl "+args+` --json >/run/out 2>/run/err; printf '%s\f' $?; cat /run/err; printf '\f'; cat /run/out; echo .`)
	parts := strings.SplitN(strings.TrimSuffix(out, "."), "\f", 3)
	code, err := strconv.Atoi(parts[0])
	if err == nil && document != nil && code != 1 {
		err = json.Unmarshal([]byte(parts[2]), document)
	}
	if err != nil {
		s.t.Fatalf("migratectl %s: %v: %s", args, err, out)
	}
	return code, parts[1]
}

func opposite(host string) string {
	return map[string]string{"host-a": "host-b", "host-b": "host-a"}[host]
}

// move migrates a workload from the other host, and waits until both have cleaned up.
func (s site) move(to, flags string) (r migrate.Report) {
	s.t.Helper()
	if code, stderr := s.ctl(&r, fmt.Sprintf("move --from %s --to %s %s", opposite(to), to, flags)); code != 0 {
		s.t.Fatalf("exit code %d: %s%s", code, stderr, bed.Logs("host-a", "host-b"))
	}
	if r = s.settled(r.ID); !testbed.Lossless(r.Reason) {
		s.t.Errorf("the migration reports: %s", r.Reason)
	}
	s.t.Logf("to %s: downtime %.1f ms", to, r.DowntimeMS)
	return r
}

func (s site) settled(id string) (r migrate.Report) {
	s.t.Helper()
	s.until("migration "+id+" to settle", func() bool {
		code, _ := s.ctl(&r, "show "+id)
		return code != 1 && r.Settled
	})
	return r
}

// refused checks that a migration to host-b has exactly one blocker, with that code and detail.
func (s site) refused(flags string, code migrate.Code, detail string) {
	s.t.Helper()
	want := migrate.Finding{Code: code, Detail: detail}
	var r migrate.Report
	if code, stderr := s.ctl(&r, "move --from host-a --to host-b "+flags); code != 2 || len(r.Blockers) != 1 || r.Blockers[0].Code != want.Code || !strings.Contains(r.Blockers[0].Detail, want.Detail) {
		s.t.Errorf("exit code %d, want one blocker %v: %s", code, want, stderr)
	}
}

// serveRedis migrates a server to host-b and back under the verifying clients. arrived checks the hosts after each move.
func (s site) serveRedis(at netip.AddrPort, flags string, arrived func(to string)) {
	s.t.Helper()
	l := &load{t: s.t, ctx: s.ctx, at: at, over: make(chan struct{})}
	s.until("Redis to answer", func() bool {
		out, _ := host(s.t, "client").Exec(s.ctx, "redis-cli", "-h", at.Addr().String(), "-p", fmt.Sprint(at.Port()), "ping")
		return strings.Contains(out, "PONG")
	})
	defer l.stop(s.ctx)
	loadRedis(l)
	s.until("all clients to be served", l.served)
	for _, to := range []string{"host-b", "host-a"} {
		s.move(to, flags)
		before := increments.Load()
		s.until("more requests", func() bool { return increments.Load() > before+500 || s.t.Failed() })
		on(s.ctx, s.t, "client", "redis-cli", "-e", "-h", at.Addr().String(), "-p", fmt.Sprint(at.Port()), "ping")
		arrived(to)
	}
	l.end()
}

// killAgents kills an agent at each point of a migration. runs checks that the workload is on that host and only there.
func (s site) killAgents(flags string, kill func(host string), runs func(s site, host string)) {
	s.killAgentsReporting(flags, kill, func(s site, host string, _ migrate.Report) { runs(s, host) })
}

// killAgentsReporting is killAgents for a check that depends on the migration's result.
func (s site) killAgentsReporting(flags string, kill func(host string), runs func(site, string, migrate.Report)) {
	at := "host-a"
	for _, c := range []struct {
		point          string
		atSource, kill bool // the source's agent is held, and is killed
	}{
		{"reserving", false, false},
		{"stopped", true, true},
		{"stopped", true, false},
		{"built", false, false},
		{"built", false, true},
		{"promised", true, true},
		{"promised", true, false},
		{"committing", false, false},
		{"disposing", true, true},
	} {
		side := map[bool]string{true: at, false: opposite(at)}
		ok := s.t.Run(fmt.Sprint(c.point, " ", map[bool]string{true: source, false: destination}[c.kill]), func(t *testing.T) {
			s, held := site{t, s.ctx, s.exec}, side[c.atSource]
			s.sh(held, "printf "+c.point+" >/run/pagurus/hold")
			var r migrate.Report
			s.ctl(&r, fmt.Sprintf("move --detach --from %s --to %s %s", at, opposite(at), flags))
			s.await(held, "test ! -e /run/pagurus/hold; pgrep -x -r T migrate-agent")
			kill(side[c.kill])
			s.sh(held, "kill -CONT $(pgrep -x migrate-agent) || :")
			if r = s.settled(r.ID); r.State == migrate.StateDone {
				at = r.To
			}
			t.Logf("%s: %s", r.State, r.Reason)
			if r.State != migrate.StateDone && slices.Contains([]string{"promised", "committing", "disposing"}, c.point) {
				t.Errorf("the migration is %s after the promise", r.State)
			}
			runs(s, at, r)
			for _, name := range side {
				s.until(name+" to answer", func() bool {
					code, _ := s.ctl(nil, "ps --host "+name)
					return code == 0
				})
			}
		})
		if !ok {
			return
		}
	}
}

// counter appends consecutive numbers to the files in $FILES. The token is drawn once, so a restart cannot pass for a migration.
const counter = `trap "exit 7" TERM; read token </proc/sys/kernel/random/uuid
while :; do i=$((i+1)); echo $token $i; for f in $FILES; do echo $token $i >>$f; done; sleep 0.1; done`

// A runtimeCommands has the scripts that drive the container named counter.
type runtimeCommands struct {
	start, exec, running, remove string
	files                        string // that the counter writes
}

const runImage = "/run/rt run -d --pull never "

var dockerLike = runtimeCommands{
	start:   runImage + "--name counter --restart on-failure:1 --tmpfs /run -v counts:/data -e FILES localhost/test sh -c \"$COUNTER\"",
	exec:    "/run/rt exec counter",
	running: "/run/rt ps --format {{.Names}}",
	remove:  "/run/rt rm -f counter || :; /run/rt volume rm -f counts",
	files:   "/layer /run/count /dev/shm/count /data/count",
}

// A counting is a running counter.
type counting struct {
	runtimeCommands
	token, rights string
}

func (s site) startCounter(r runtimeCommands) *counting {
	s.sh("host-a", fmt.Sprintf("export FILES='%s' COUNTER='%s'; %s", r.files, counter, r.start))
	c := &counting{runtimeCommands: r}
	s.await("host-a", r.exec+" test -s /dev/shm/count")
	c.token, c.rights = s.sh("host-a", r.exec+" head -c 36 /dev/shm/count"), c.rightsOn(s, "host-a")
	return c
}

// rightsOn returns the host name, and the rights of PID 1 and of a command run by exec.
func (c *counting) rightsOn(s site, host string) string {
	return s.sh(host, c.exec+` sh -c 'hostname; grep -hE "^(Uid|Gid|Cap|NoNewPrivs|Seccomp)" /proc/1/status /proc/self/status'`)
}

// runs checks that the counter runs on one host only, with its rights, and has neither lost nor repeated a line.
func (c *counting) runs(s site, host string) {
	s.t.Helper()
	if here, there := s.sh(host, c.running), s.sh(opposite(host), c.running); !strings.Contains(here, "counter") || strings.Contains(there, "counter") {
		s.t.Fatalf("%s lists %q and the other host lists %q", host, here, there)
	}
	if rights := c.rightsOn(s, host); rights != c.rights {
		s.t.Errorf("the rights are\n%s\nwant\n%s", rights, c.rights)
	}
	s.sh(host, fmt.Sprintf(`%s sh -ec 'n=$(wc -l </dev/shm/count); sleep 1; until [ $(wc -l </dev/shm/count) -gt $((n+1)) ]; do [ $((i+=1)) -lt 60 ]; sleep 1; done
		awk "\$1 != \"%s\" || \$2 != FNR { print FILENAME, FNR, \$0; exit 1 }" %s'`, c.exec, c.token, c.files))
}

func (s site) roundTrip(r runtimeCommands) *counting {
	c := s.startCounter(r)
	for _, to := range []string{"host-b", "host-a", "host-b"} {
		s.move(to, "--container counter")
		c.runs(s, to)
	}
	return c
}

// staysManaged is for Podman and Docker.
func staysManaged(s site) {
	defer s.exec("host-a", dockerLike.remove) //nolint:errcheck // only after a failure
	defer s.exec("host-b", dockerLike.remove) //nolint:errcheck // the next test would notice
	c := s.roundTrip(dockerLike)
	s.sh("host-b", "/run/rt logs counter | grep -q "+c.token)
	s.sh("host-b", "/run/rt exec counter kill 1 || :") // the restart policy starts the original command again
	s.await("host-b", "/run/rt exec counter tail -n 1 /layer | grep -E '^[-0-9a-f]{36} ' | grep -v "+c.token)
	if rights := c.rightsOn(s, "host-b"); rights != c.rights {
		s.t.Errorf("after a restart the rights are\n%s\nwant\n%s", rights, c.rights)
	}
	s.sh("host-b", "/run/rt stop counter; test $(/run/rt inspect -f {{.State.ExitCode}} counter) = 7")
}

// bindMounts is for Podman and Docker.
func bindMounts(s site) {
	defer s.exec("host-a", "/run/rt rm -f site") //nolint:errcheck // only one host has it
	defer s.exec("host-b", "/run/rt rm -f site") //nolint:errcheck // only one host has it
	s.bindMount(runImage+"--name site --stop-timeout 0 -v /srv/local/site:/data localhost/test sleep 1000", "/run/rt exec site")
}

// bindMount migrates the container named site, which mounts /srv/local/site at /data.
func (s site) bindMount(start, exec string) {
	s.sh("host-a", "mkdir /srv/local/site; echo hello >/srv/local/site/index; "+start)
	s.move("host-b", "--container site")
	s.sh("host-b", exec+" grep hello /data/index; grep hello /srv/local/site/index")
	s.sh("host-b", "echo new >/srv/local/site/index; echo upload >/srv/local/site/picture")
	s.move("host-a", "--container site --carry-directory /data")
	s.sh("host-a", exec+" grep new /data/index; grep upload /srv/local/site/picture")
	s.sh("host-b", "echo own >/srv/local/site/index")
	s.refused("--container site", migrate.CodeFileDiffers, "index")
	aside := asideIn(s.t, s.move("host-b", "--container site --set-aside"))
	s.want("host-b", "cat /srv/local/site/index "+aside+"/index; ls -A /srv/local/site", "new\nown\nindex\npicture")
}

// pausedContainer is for Podman and Docker.
func pausedContainer(s site) {
	s.sh("host-a", runImage+"--name idle --stop-timeout 0 localhost/test sleep 1000; /run/rt pause idle")
	s.refused("--container idle", migrate.CodeWorkload, "is paused")
	s.sh("host-a", "/run/rt unpause idle; /run/rt rm -f idle")
}

const redisProgram = "/usr/bin/redis-server"

// redisNetworks is for Podman and Docker.
func redisNetworks(s site) {
	for i, c := range []struct{ name, create, flags string }{
		{"host network", "", "--network host"},
		{"macvlan", "/run/rt network create -d macvlan -o parent=eth0 --subnet 10.77.0.0/24 lan", "--network lan --ip $address"},
		{"published port", "", "-p 7400:7400"},
	} {
		s.run(c.name, func(s site) {
			address := netip.AddrFrom4([4]byte{10, 77, 0, byte(140 + i)})
			flags := "--container redis"
			if c.create == "" {
				addAddress(s.ctx, s.t, netip.PrefixFrom(address, 24), "host-a")
				flags += " --with-address " + address.String()
			}
			for _, name := range []string{"host-a", "host-b"} {
				s.sh(name, c.create)
				defer s.exec(name, "/run/rt rm -f redis") //nolint:errcheck // only one host has it
			}
			s.sh("host-a", fmt.Sprintf("address=%v; %s --name redis -w /data %s localhost/test %s --port 7400 --protected-mode no", address, runImage, c.flags, redisProgram))
			s.serveRedis(netip.AddrPortFrom(address, 7400), flags, func(to string) {
				s.sh(to, "/run/rt ps | grep -q redis")
				s.sh(opposite(to), "! /run/rt ps | grep redis")
			})
		})
	}
}

// inBothVersions runs a test with Debian's runtime, and with the current one.
func inBothVersions(t *testing.T, runtime string, test func(site)) {
	t.Helper()
	for _, k := range []stack{{name: "debian", runtime: runtime}, {name: "current", runtime: runtime, a: current}} {
		t.Run(k.name, func(t *testing.T) { test(k.lab(t, "")) })
	}
}

func TestContainerRunc(t *testing.T) { inBothVersions(t, "runc", runcContainers) }

func runcContainers(s site) {
	const bundle = `cd /srv/local/runc; runc spec
		jq --arg c '` + counter + `' '.process |= (.terminal = false | .args = ["sh", "-c", $c] | .env += ["FILES=/dev/shm/count"])' config.json >new
		mv new config.json`
	s.sh("host-b", bundle)
	s.roundTrip(runtimeCommands{
		start: bundle + "; runc run -d counter </dev/null >/dev/null 2>&1", exec: "runc exec counter",
		running: "runc list | grep running || :", files: "/dev/shm/count",
	})
	s.sh("host-b", "runc kill counter TERM")
	s.await("host-b", "runc delete counter")
	s.run("paused", func(s site) {
		s.sh("host-a", "runc run -d -b /srv/local/runc idle </dev/null >/dev/null 2>&1; runc pause idle")
		s.refused("--container idle", migrate.CodeWorkload, "is paused")
		s.sh("host-a", "runc resume idle")
	})
	s.run("bind", func(s site) {
		const mount = `cd /srv/local/runc
			jq '.mounts += [{source: "../site", destination: "/data", options: ["rbind"]}]' config.json >new; mv new config.json`
		s.sh("host-b", mount)
		s.bindMount(mount+"; runc run -d site </dev/null >/dev/null 2>&1", "runc exec site")
	})
}

func TestContainerContainerd(t *testing.T) { inBothVersions(t, "containerd", containerdContainers) }

func containerdContainers(s site) {
	s.roundTrip(runtimeCommands{
		start: `/run/rt run -d --null-io --cpu-shares 0 --env "FILES=$FILES" localhost/test:latest counter sh -c "$COUNTER"`,
		exec:  "/run/rt task exec --exec-id $$ counter", running: "/run/rt task ls | grep RUNNING || :", files: "/layer /run/count /dev/shm/count",
	})
	s.sh("host-b", "/run/rt task kill counter")
	s.await("host-b", "/run/rt task ls | grep STOPPED")
	s.sh("host-b", "/run/rt task rm counter || test $? = 7")
	const run = "/run/rt run -d --null-io --cpu-shares 0 "
	s.run("paused", func(s site) {
		s.sh("host-a", run+"localhost/test:latest idle sleep 1000; /run/rt task pause idle")
		s.refused("--container idle", migrate.CodeWorkload, "is paused")
		s.sh("host-a", "/run/rt -n default tasks resume idle")
	})
	s.run("bind", func(s site) {
		s.bindMount(run+"--mount type=bind,src=/srv/local/site,dst=/data,options=rbind:rw localhost/test:latest site sleep 1000", "/run/rt task exec --exec-id $$ site")
	})
}

func TestContainerDocker(t *testing.T) {
	testenv.Long(t)
	need(t, redisProgram)
	need(t, inotifywait)
	s := containerLab(t, "docker", redisProgram+" "+inotifywait)
	s.run("managed", staysManaged)
	s.run("redis", redisNetworks)
	s.run("outgoing", outgoingConnection)
	s.run("udp", publishedUDP)
	s.run("inotify", watchedImage)
	s.run("bind", bindMounts)
	s.run("paused", pausedContainer)
	s.run("hint", innerProcessHint)
}

// TestContainerCurrent runs the connection tests under the firewall rules of today's Docker and Podman.
func TestContainerCurrent(t *testing.T) {
	need(t, redisProgram)
	for _, k := range []stack{{runtime: "docker", a: current}, {runtime: "podman", a: current + " OCI=crun"}} {
		t.Run(k.runtime, func(t *testing.T) {
			s := k.lab(t, redisProgram)
			s.run("managed", staysManaged)
			s.run("redis", redisNetworks)
			s.run("outgoing", outgoingConnection)
			s.run("udp", publishedUDP)
		})
	}
}

// innerProcessHint follows the hint for a process inside a container.
func innerProcessHint(s site) {
	defer s.exec("host-a", dockerLike.remove) //nolint:errcheck // only after a failure
	defer s.exec("host-b", dockerLike.remove) //nolint:errcheck // the next test would notice
	c := s.startCounter(dockerLike)
	s.sh("host-a", "/run/rt exec -d counter sleep 1002")
	s.await("host-a", "pgrep -xf 'sleep 1002'")
	pid := s.sh("host-a", "pgrep -xf 'sleep 1002'")
	command := s.soleHint(pid, "")
	s.sh("host-a", "kill "+pid)
	s.sh("host-c", command)
	c.runs(s, "host-b")
}

func TestContainerPodman(t *testing.T) {
	testenv.Long(t)
	need(t, redisProgram)
	need(t, inotifywait)
	s := containerLab(t, "podman", redisProgram+" "+inotifywait)
	s.run("managed", staysManaged)
	s.run("redis", redisNetworks)
	s.run("outgoing", outgoingConnection)
	s.run("udp", publishedUDP)
	s.run("inotify", watchedImage)
	s.run("refusals", func(s site) {
		defer s.sh("host-a", "/run/rt rm -f -t 0 -a")
		s.refused("--container absent", migrate.CodeNoSuchProcess, "is not running on host-a")
		s.sh("host-a", "/run/rt tag localhost/test localhost/other; "+runImage+"--name idle localhost/test sleep 1000")
		s.sh("host-b", "/run/rt create --name idle localhost/test true")
		s.refused("--container idle", migrate.CodeWorkload, "idle")
		s.sh("host-b", "/run/rt rm idle")
		s.sh("host-a", "/run/rt commit -q --pause=false idle localhost/new; "+runImage+"--name new localhost/new sleep 1000")
		s.refused("--container new", migrate.CodeWorkload, "image")
		var r migrate.Report
		if code, stderr := s.ctl(&r, "move --from host-a --to host-b --container idle --rehearse"); code != 0 {
			s.t.Errorf("rehearsal: exit code %d: %s", code, stderr)
		}
		s.settled(r.ID)
		s.sh("host-b", `test -z "$(/run/rt ps -aq)"`)
	})
	s.run("bind", bindMounts)
	s.run("paused", pausedContainer)
	s.run("settings", func(s site) {
		for _, name := range []string{"host-a", "host-b"} {
			s.sh(name, "/run/rt network create --disable-dns app")
			defer s.sh(name, "/run/rt rm -f -t 0 -a")
		}
		s.run("alias", func(s site) {
			s.sh("host-a", runImage+"--name aliased --network app --network-alias database localhost/test sleep 1000")
			s.move("host-b", "--container aliased")
			s.sh("host-b", "/run/rt inspect -f {{.NetworkSettings.Networks.app.Aliases}} aliased | grep -w database")
		})
		s.run("neighbour", func(s site) { // has the container's earlier address
			s.sh("host-a", runImage+"--name client --ip 10.88.0.200 localhost/test sleep 1000")
			s.sh("host-b", runImage+"--name server --ip 10.88.0.200 localhost/test httpd -f -h /etc")
			const fetch = " wget -Y off -qO- http://10.88.0.200/passwd"
			s.await("host-b", "/run/rt exec server"+fetch)
			s.refused("--container client", migrate.CodeWorkload, "container server has it there")
			s.move("host-b", "--container client --allow-degraded")
			s.sh("host-b", "/run/rt exec client"+fetch)
		})
		s.run("environment", func(s site) {
			s.sh("host-a", runImage+`--name vars -e 'WORD= "secret", #=$x ' -e EMPTY= -e "KEY=$(printf 'secret\nB=2')" -e "CR=$(printf 'secret\r')" `+
				`-e LONG=secret$(printf %070000d 0) -e HOME=/secret -e "CONTAINERS_CONF=$(printf '/absent\n.')" localhost/test sleep 1000`)
			const environment = "/run/rt inspect vars | jq '.[0].Config.Env | sort' | sed 's/00*/0/'"
			want := s.sh("host-a", environment)
			s.move("host-b", "--container vars")
			if got := s.sh("host-b", environment); got != want {
				s.t.Errorf("the environment is %s, want %s", got, want)
			}
			if line := s.sh("host-b", "/run/rt inspect -f {{.Config.CreateCommand}} vars"); strings.Contains(line, "secret") {
				s.t.Errorf("the command line has a variable's value: %.1000s", line)
			}
		})
		s.run("health", func(s site) {
			s.sh("host-a", runImage+"--name checked --health-cmd 'test -e /bin' --health-interval disable localhost/test sleep 1000")
			s.move("host-b", "--container checked")
			s.sh("host-b", "/run/rt healthcheck run checked")
		})
	})
	s.run("exec before abort", func(s site) {
		defer s.sh("host-a", "/run/rt rm -f -t 0 -a")
		s.sh("host-a", runImage+"--name early localhost/test sleep 1000; printf stopped >/run/pagurus/hold")
		var r migrate.Report
		s.ctl(&r, "move --detach --rehearse --from host-a --to host-b --container early")
		s.await("host-a", "test ! -e /run/pagurus/hold; pgrep -x -r T migrate-agent")
		s.sh("host-b", "setsid /run/rt exec early true </dev/null >/dev/null 2>&1 &")
		s.await("host-b", "pgrep -f 'runc-gat[e] .* exec '")
		s.sh("host-a", "kill -CONT $(pgrep -x migrate-agent)")
		s.settled(r.ID)
		s.sh("host-b", `test -z "$(/run/rt ps -aq)"`)
	})
	s.run("drain", func(s site) {
		defer s.sh("host-a", "/run/rt rm -f -t 0 -a")
		defer s.sh("host-b", "/run/rt rm -f -t 0 -a")
		s.sh("host-a", "for name in web-1 batch own; do "+runImage+"--name $name localhost/test sleep 1000; done")
		s.ctl(nil, "policy set batch --container batch --automatic")
		defer s.ctl(nil, "policy rm batch")
		var d migrate.Drain
		_, stderr := s.ctl(&d, "drain host-a --to host-b --container web-*")
		defer s.ctl(nil, "undrain host-a")
		if !slices.ContainsFunc(d.Trees, func(t migrate.DrainedTree) bool {
			return strings.Contains(t.Why, "container own is not opted in: use --container own")
		}) || len(d.Trees) != 3 {
			s.t.Errorf("trees: %+v: %s", d.Trees, stderr)
		}
		s.await("host-a", `test "$(/run/rt ps --format {{.Names}})" = own`)
		s.sh("host-b", `test "$(/run/rt ps --format {{.Names}} | sort | xargs)" = "batch web-1"`)
	})
	s.run("kills", func(s site) {
		c := s.startCounter(dockerLike)
		s.killAgents("--container counter", func(name string) {
			if err := host(s.t, name).Daemon("agent").Kill(s.ctx); err != nil {
				s.t.Error(err)
			}
		}, c.runs)
	})
}

// PostgreSQL goes there and back under writes, with its data in a local volume. It is then killed, and recovers every acknowledged write.
func TestContainerPostgreSQL(t *testing.T) {
	need(t, "psql")
	bin, files := postgresFiles(t)
	s := containerLab(t, "podman", files)
	address := databaseAddress.Addr().String()
	addAddress(s.ctx, t, databaseAddress, "host-a")
	s.sh("host-a", fmt.Sprintf(`/run/rt volume create data; chown 65534 $(/run/rt volume inspect -f {{.Mountpoint}} data)
		%s --name db --user 65534 -v data:/var/lib/db -p 5432:5432 -e PGDATA=/var/lib/db/main -e TZ=UTC localhost/test sh -ec '
			[ -e $PGDATA ] || { %[2]s/initdb --no-sync --no-locale -A trust -U postgres; echo host all all all trust >>$PGDATA/pg_hba.conf; }
			exec %[2]s/postgres -h 0.0.0.0 -k /tmp -c shared_buffers=16MB'`, runImage, bin))
	psql := "psql -qAt -v ON_ERROR_STOP=1 -U postgres -h " + address
	s.await("host-c", psql+" -c 'create table t(i int primary key)'")
	stop := t.TempDir() + "/stop"
	writer, err := bed.Start(s.ctx, "client", "sh", "-c", fmt.Sprintf(
		"echo ready; until [ -e %s ]; do echo $((n+=1)); sleep 0.01; done | sed -u 's/.*/insert into t values(&); select &;/' | %s", stop, psql), "$ASK")
	if err != nil {
		t.Fatal(err)
	}
	acknowledged := func() int { return strings.Count(writer.Output(), "\n") - 1 }
	for _, to := range []string{"host-b", "host-a", ""} {
		before := acknowledged()
		if s.until("writes", func() bool { return acknowledged() > before+50 || !writer.Alive() }); to != "" {
			s.move(to, "--container db --with-address "+address)
		}
	}
	if err := os.WriteFile(stop, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s.until("the writer to end", func() bool { return !writer.Alive() })
	want := strconv.Itoa(acknowledged())
	if !strings.HasSuffix(writer.Output(), "\n"+want+"\n") {
		t.Fatalf("not all writes were acknowledged:\n%s", writer.Output())
	}
	s.sh("host-a", "/run/rt kill db; /run/rt wait db; /run/rt start db")
	s.await("host-c", psql+" -c 'select 1'")
	if got := s.sh("host-c", psql+" -c 'select count(*) from t'"); got != want {
		t.Errorf("%s rows after a restart, want %s", got, want)
	}
}

// TestContainerDowntime logs the downtime of one program inside and outside a container, from interleaved migrations.
func TestContainerDowntime(t *testing.T) {
	need(t, redisProgram)
	s := containerLab(t, "podman", redisProgram)
	const server = redisProgram + " --bind 127.0.0.1 --save '' --port "
	s.sh("host-a", runImage+"--name redis --network host localhost/test "+server+"7401")
	s.sh("host-a", "cd /; "+server+"7402 --daemonize yes --pidfile /run/redis.pid")
	s.await("host-a", "redis-cli -p 7401 ping; redis-cli -p 7402 ping")
	pid := s.sh("host-a", "cat /run/redis.pid")
	var inside, outside []migrate.Report
	for i := range 10 {
		to := []string{"host-b", "host-a"}[i%2]
		inside = append(inside, s.move(to, "--container redis"))
		outside = append(outside, s.move(to, pid))
	}
	for where, all := range map[string][]migrate.Report{"inside": inside, "outside": outside} {
		if !slices.ContainsFunc(all, tookFastPath) {
			t.Errorf("%s: no migration took the fast path: %+v", where, all[0].FastPath)
		}
		slices.SortFunc(all, func(a, b migrate.Report) int { return cmp.Compare(a.DowntimeMS, b.DowntimeMS) })
		t.Logf("%s: least %.1f ms, median %.1f ms with phases %v", where, all[0].DowntimeMS, all[5].DowntimeMS, all[5].PhasesMS)
	}
}
