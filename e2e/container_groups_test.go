package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

const runQuickly = runImage + "--stop-timeout 0 "

// clean removes all containers, pods, volumes and networks when the test ends.
func (s site) clean() {
	s.t.Cleanup(func() {
		s.onEither("set +e; /run/rt pod rm -fa; for c in $(/run/rt ps -aq) $(/run/rt ps -aq); do /run/rt rm -f $c; done; for v in $(/run/rt volume ls -q); do /run/rt volume rm $v; done; /run/rt network prune -f")
	})
}

// A pair is a server and a client that share a volume. The client keeps one connection busy, and opens others to the address that it has looked up once.
type pair struct{ server, client, at string } // the flags of each, and the server's name or address

const pairNames = "--container client --container server"

func (s site) startPair(p pair) {
	s.clean()
	s.sh("host-a", runQuickly+"--name server -v shared:/data "+p.server+` localhost/test sh -c 'exec 3>>/data/log; nc -ll -p 7001 -e echo hello & nc -ll -p 7000 -e tee -a /proc/1/fd/3'`)
	s.await("host-a", "/run/rt exec server sh -c 'netstat -ltn | grep :7000'")
	s.sh("host-a", runQuickly+"--name client -v shared:/data:ro "+p.client+` localhost/test sh -c 'at=$(nslookup -type=a $0. 2>&1 | sed -n "/^Name:/,\$s/^Address: //p" | grep . || echo $0); echo $at >/tmp/at
		tail -n +1 -f /data/log >/tmp/log &
		while :; do nc $at 7001 </dev/null >>/tmp/greetings || echo failed >>/tmp/failures; usleep 20000; done &
		while echo $((i+=1)); do usleep 2000; done | nc $at 7000 >/tmp/answers; sleep 1000' `+p.at)
	s.pairRuns("host-a")
}

// pairRuns checks that the pair is on one host only, and has lost no connection, answer or write.
func (s site) pairRuns(host string) {
	s.t.Helper()
	s.want(opposite(host), "/run/rt ps -a --format {{.Names}} | grep -x 'client\\|server' || :", "")
	s.chatters(host, "client")
	s.sh(host, `/run/rt exec client sh -ec 'n=$(wc -l </tmp/log); m=$(wc -l </tmp/greetings)
		until [ $(wc -l </tmp/log) -gt $n -a $(wc -l </tmp/greetings) -gt $m ]; do [ $((i+=1)) -lt 300 ]; usleep 100000; done
		for f in /tmp/log /data/log; do head -n -1 $f | awk "\$1 != NR { print \"$f\", NR, \$0; exit 1 }"; done; ! cat /tmp/failures 2>/dev/null'`)
}

// abandonGreeting ends the client's short connection, which may wait for a server that has lost it.
func (s site) abandonGreeting(host string) {
	s.t.Helper()
	s.sh(host, `/run/rt exec client sh -c 'kill $(ps -o pid,args | awk "/nc [^ ]+ 7001\$/ { print \$1 }") || :'`)
	s.await(host, "test $(/run/rt exec client grep -c . /tmp/greetings) -gt $(("+s.sh(host, "/run/rt exec client grep -c . /tmp/greetings")+" + 1))")
	s.sh(host, "/run/rt exec client rm -f /tmp/failures")
}

func (s site) pairTours(flags string) {
	s.t.Helper()
	for _, to := range []string{"host-b", "host-a", "host-b", "host-a"} {
		s.move(to, flags)
		s.pairRuns(to)
	}
}

var onShop = pair{"--network shop", "--network shop", "server"}

const createShop = "/run/rt network create shop"

func (s site) address(host, container string) string {
	return s.sh(host, "/run/rt inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "+container)
}

// groups is for Podman and Docker.
func groups(s site) {
	s.run("hint", func(s site) {
		s.sh("host-a", createShop+"; for name in gap1 gap2; do "+runQuickly+"--name $name --network shop localhost/test sleep 1000; done")
		s.startPair(onShop)
		s.sh("host-a", "/run/rt rm -f gap1 gap2")
		before := s.address("host-a", "server") + s.address("host-a", "client")
		s.sh("host-c", s.soleHint("--container client", ""))
		s.await("host-a", `test -z "$(/run/rt ps -aq)"`)
		s.pairRuns("host-b")
		s.want("host-b", "/run/rt ps -aq | wc -l; ls /run/pagurus/data/workloads/gates", "2")
		if after := s.address("host-b", "server") + s.address("host-b", "client"); after != before {
			s.t.Errorf("the addresses are %s, want %s", after, before)
		}
		s.sh("host-b", "/run/rt exec client nc server 7001 | grep hello")
	})
	s.run("another subnet", func(s site) {
		s.sh("host-a", createShop)
		s.sh("host-b", "/run/rt network create other; "+runQuickly+"--network other localhost/test sleep 1000")
		s.startPair(onShop)
		s.pairTours(pairNames)
	})
	s.run("ipv6", ipv6Connection)
	s.run("accept queue", queuedWithinGroup)
	s.run("taken address", func(s site) {
		s.onBoth(createShop + " --subnet 10.92.0.0/24")
		s.startPair(onShop)
		s.sh("host-b", runQuickly+"--name resident --network shop --ip "+s.address("host-a", "server")+" localhost/test sleep 1000")
		s.refused(pairNames, migrate.CodeWorkload, "container resident has it there")
	})
	s.run("shared namespace", func(s site) {
		s.startPair(pair{"--ipc shareable", "--network container:server --ipc container:server", "127.0.0.1"})
		s.sh("host-a", "/run/rt exec client sh -c 'echo kept >/dev/shm/file'")
		s.refused("--container server", migrate.CodeWorkload, "shares its net namespace with container client")
		s.pairTours(pairNames)
		s.want("host-a", "/run/rt exec server cat /dev/shm/file", "kept")
	})
	s.run("lender that borrows", func(s site) {
		s.clean()
		s.sh("host-a", runQuickly+"--name one -v bin:/data localhost/test sleep 1000; /run/rt exec one sh -c 'head -c 50000000 /dev/urandom >/data/large; cp /bin/busybox /data/sleep'")
		s.sh("host-a", runQuickly+"--name two --ipc shareable -v bin:/data localhost/test /data/sleep 1000; /run/rt exec two sh -c 'echo kept >/dev/shm/file'")
		s.sh("host-a", runQuickly+"--name zero --ipc container:two localhost/test sleep 1000")
		s.move("host-b", "--container one --container two --container zero")
		s.want("host-b", "/run/rt exec two readlink /proc/1/exe; /run/rt exec zero cat /dev/shm/file", "/data/sleep\nkept")
	})
	s.run("host network", func(s site) {
		s.startPair(pair{"--network host", "--network host", "127.0.0.1"})
		s.move("host-b", pairNames)
		s.pairRuns("host-b")
	})
	s.run("hybrid", func(s site) {
		s.sh("host-a", createShop)
		s.startPair(onShop)
		s.pairTours(pairNames + " --mode post-copy")
		s.move("host-b", pairNames+" --mode hybrid")
		s.pairRuns("host-b")
	})
	s.run("rehearsal", func(s site) {
		s.sh("host-a", createShop)
		s.startPair(onShop)
		const store = "/run/rt ps -aq; /run/rt volume ls -q; /run/rt network ls -q; find /srv/local/*/*/volumes -name '*pagurus*'; find /srv/local/*/*/volumes -name log | xargs -r md5sum"
		for _, to := range []string{"host-b", "host-a"} { // the second finds a stale copy of the volume
			before := s.sh(to, store)
			var r migrate.Report
			if code, stderr := s.ctl(&r, fmt.Sprintf("move --rehearse --from %s --to %s %s", opposite(to), to, pairNames)); code != 0 {
				s.t.Fatalf("exit code %d: %s", code, stderr)
			}
			s.settled(r.ID)
			s.want(to, store, before)
			s.pairRuns(opposite(to))
			s.move(to, pairNames)
		}
		s.sh("host-b", "echo own >$(/run/rt volume inspect -f {{.Mountpoint}} shared)/own")
		s.refused(pairNames, migrate.CodeFileDiffers, "volume shared has data of its own")
		s.move("host-b", pairNames+" --carry-files=overwrite")
		s.pairRuns("host-b")
	})
	s.run("volume no longer shared", func(s site) {
		s.clean()
		s.sh("host-a", "for name in one two; do "+runQuickly+"--name $name -v log:/data localhost/test sh -c 'while echo line; do usleep 20000; done >>/data/log'; done")
		s.move("host-b", "--container one --container two")
		s.sh("host-b", "/run/rt rm -f two")
		s.move("host-a", "--container one")
		s.sh("host-a", runQuickly+"--name two -v log:/data:ro localhost/test sleep 1000")
		s.move("host-b", "--container one --container two")
	})
	s.run("temporary volume", func(s site) {
		s.clean()
		s.sh("host-a", runQuickly+"--rm --name one -v /data --mount type=volume,dst=/more localhost/test sleep 1000; /run/rt exec one sh -c 'echo kept | tee /data/file >/more/file'")
		for _, to := range []string{"host-b", "host-a", "host-b"} {
			s.move(to, "--container one")
			s.want(to, "/run/rt exec one cat /data/file /more/file", "kept\nkept")
			s.want(opposite(to), "/run/rt volume ls -q", "")
		}
		s.sh("host-b", "/run/rt stop one")
		s.await("host-b", `test -z "$(/run/rt volume ls -q)"`)
	})
	s.run("no entry point", func(s site) {
		s.clean()
		image := s.t.TempDir() + "/image"
		s.sh("host-a", `/run/rt create --name base localhost/test true; /run/rt commit -c 'ENTRYPOINT ["false"]' base localhost/entry; /run/rt save -o `+image+" localhost/entry")
		s.sh("host-b", "/run/rt load -i "+image)
		s.sh("host-a", runQuickly+"--name one --entrypoint= localhost/entry sleep 1000")
		s.move("host-b", "--container one")
		s.sh("host-b", "/run/rt restart one; /run/rt exec one true")
	})
	s.run("drain", func(s site) {
		const flags = "--network shop -l com.docker.compose.project=shop"
		s.sh("host-a", createShop)
		s.startPair(pair{flags, flags, "server"})
		s.drainsAs("project/shop")
	})
	s.run("kills", func(s site) {
		s.sh("host-a", createShop)
		s.startPair(onShop)
		s.killAgentsReporting(pairNames, func(name string) {
			if err := host(s.t, name).Daemon("agent").Kill(s.ctx); err != nil {
				s.t.Error(err)
			}
		}, func(s site, host string, r migrate.Report) {
			if r.Incomplete && strings.Contains(r.Reason, " 1 connections in accept queues") { // a known limit: see TestGuestsWaitKilled
				s.abandonGreeting(host)
			}
			s.pairRuns(host)
		})
	})
}

// queuedWithinGroup migrates connections between two containers that the server has not accepted, half of them shut down by the client.
func queuedWithinGroup(s site) {
	s.clean()
	s.sh("host-a", createShop)
	s.sh("host-a", runQuickly+`--name server --network shop localhost/test sh -c 'for p in $(seq 7001 7020); do nc -ll -p $p -e echo hello & done; sleep 1000'`)
	s.await("host-a", "/run/rt exec server sh -c 'test $(netstat -ltn | grep -c :70) = 20'")
	s.sh("host-a", "/run/rt exec server killall -STOP nc")
	s.sh("host-a", runQuickly+`--name client --network shop localhost/test sh -c 'for p in $(seq 7001 7020); do
		nc $0 $p </dev/null >>/tmp/greetings & sleep 1000 | nc $0 $p >>/tmp/greetings & done; sleep 1000' `+s.address("host-a", "server"))
	const connections = "/run/rt exec client netstat -tn | grep -c 'ESTABLISHED\\|FIN_WAIT2' | grep -x 40"
	s.await("host-a", connections)
	for _, to := range []string{"host-b", "host-a"} {
		s.move(to, pairNames)
		s.sh(to, connections)
	}
	s.sh("host-a", "/run/rt exec server killall -CONT nc")
	s.await("host-a", "/run/rt exec client grep -c hello /tmp/greetings | grep -x 40")
}

// drainsAs checks that a drain takes the pair as one group, but only if all of it is opted in, and brings it back.
func (s site) drainsAs(group string) {
	s.t.Helper()
	var d migrate.Drain
	drain := func(flags string) string {
		d = migrate.Drain{} // decoding keeps the fields that the JSON omits
		_, stderr := s.ctl(&d, "drain host-a "+flags)
		d.Trees = slices.DeleteFunc(d.Trees, func(t migrate.DrainedTree) bool {
			return t.Workload == ""
		}) // the runtime's daemons, in a directory of the tests
		return stderr
	}
	defer s.ctl(nil, "undrain host-a")
	if drain("--dry-run --container client"); len(d.Trees) != 1 || d.Trees[0].Workload != group || !strings.Contains(d.Trees[0].Why, "use "+migrate.WorkloadFlag(group)) {
		s.t.Errorf("trees: %+v", d.Trees)
	}
	stderr := drain("--to host-b " + migrate.WorkloadFlag(group))
	if !slices.EqualFunc(d.Trees, []string{group}, func(t migrate.DrainedTree, name string) bool {
		return t.Workload == name && t.State == migrate.TreeMoved
	}) {
		s.t.Fatalf("trees: %+v: %s", d.Trees, stderr)
	}
	s.settled(d.Trees[0].Migration)
	s.pairRuns("host-b")
	s.sh("host-c", "migratectl undrain host-a --move-back")
	s.await("host-b", `test -z "$(/run/rt ps -aq)"`)
	s.pairRuns("host-a")
}

func playedPod(s site) {
	s.clean()
	s.sh("host-a", `echo '{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "played"}, "spec": {"terminationGracePeriodSeconds": 0, "volumes": [{"name": "scratch", "emptyDir": {}}],
			"containers": [{"name": "a", "image": "localhost/test", "imagePullPolicy": "Never", "command": ["sleep", "1000"], "volumeMounts": [{"name": "scratch", "mountPath": "/data"}]}]}}' >/run/pod.yaml
			/run/rt kube play /run/pod.yaml; /run/rt exec played-a sh -c 'echo kept | tee /tmp/file >/data/file'`)
	for _, to := range []string{"host-b", "host-a"} {
		s.move(to, "--pod played")
		s.want(to, "/run/rt exec played-a cat /tmp/file /data/file", "kept\nkept")
	}
}

func pod(s site, flags string) {
	address := alongFault.Addr().String()
	addAddress(s.ctx, s.t, alongFault, "host-a")
	s.sh("host-a", "/run/rt pod create --name shop -p 7001:7001 -l team=a --hostname store --add-host db:10.1.2.3 "+flags)
	s.startPair(pair{"--pod shop", "--pod shop", "127.0.0.1"})
	s.sh("host-a", "/run/rt exec client sh -c 'echo kept >/dev/shm/file'")
	if command := s.soleHint("--container client", ""); !strings.Contains(command, "move --pod shop ") {
		s.t.Errorf("the hint is %s", command)
	}
	s.pairTours("--pod shop --with-address " + address)
	s.drainsAs("pod/shop")
	s.want("host-b", "/run/rt pod ps -q", "")
	const view = "/run/rt exec server sh -c 'hostname; grep -o 10.1.2.3 /etc/hosts' | xargs; /run/rt pod ps --format '{{.Name}} {{.Status}}' -f label=team=a"
	s.want("host-a", view+"; /run/rt exec server cat /dev/shm/file", "store 10.1.2.3\nshop Running\nkept")
	s.sh("host-a", "/run/rt pod restart shop")
	s.want("host-a", view, "store 10.1.2.3\nshop Running")
	s.await("host-c", "busybox nc "+address+" 7001 </dev/null | grep hello")
}

func TestGroupsDocker20(t *testing.T) { groups(docker20.lab(t, "")) }
func TestGroupsDocker29(t *testing.T) { groups(docker29.lab(t, "")) }

func TestGroupsPodman4(t *testing.T) {
	s := podman4Runc.lab(t, "")
	groups(s)
	s.run("pod", func(s site) { pod(s, "--share-parent=false") }) // without cgroup controllers, it cannot create a pod's cgroup
}

func TestGroupsPodman5(t *testing.T) {
	s := podman5Crun.lab(t, "")
	groups(s)
	s.run("pod", func(s site) { pod(s, "") })
	s.run("kube play", playedPod)
}
