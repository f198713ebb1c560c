package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// largeScribbled is the size of the large file of testdata/scribble.c.
const largeScribbled = 32 << 20

// buildScribble puts the program where the hosts of every lab see it.
func buildScribble(t *testing.T) string {
	t.Helper()
	testenv.Long(t)
	program := filepath.Join(bed.Bin, "scribble")
	if out, err := exec.CommandContext(t.Context(), testenv.Tool(t, "cc"), "-static", "-O1", "-o", program, script(t, "scribble.c")).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return program
}

// A scribbler is a workload that runs testdata/scribble.c.
type scribbler struct {
	flags string // of move
	pid   string // a command that prints its PID
	first string // its first directory
}

// verify has the program compare its files with what it has written.
func (w scribbler) verify(s site, host string) {
	s.t.Helper()
	root := "/proc/$(" + w.pid + ")/root"
	verdict := root + w.first + "/verdict"
	s.await(host, "test -s "+verdict)
	s.sh(host, "if grep wrong "+verdict+"; then exit 1; fi; rm "+verdict+"; kill -USR1 $("+w.pid+")")
	s.await(host, "test -s "+verdict)
	if got := s.sh(host, "cat "+verdict); !strings.HasPrefix(got, "ok ") {
		s.t.Fatalf("on %s: %s", host, got)
	}
	if left := s.sh(host, "ls -A "+root+"/ "+root+w.first+"; cat /proc/$("+w.pid+")/maps"); strings.Contains(left, ".pagurus-") || strings.Contains(left, "mapped (deleted)") {
		s.t.Errorf("on %s, temporary names remain:\n%s", host, left)
	}
}

// roundTrip migrates without --verify while the program writes.
func (w scribbler) roundTrip(s site) {
	w.verify(s, "host-a")
	for _, to := range []string{"host-b", "host-a"} {
		r := s.move(to, w.flags+" --bandwidth 64MiB/s")
		w.verify(s, to)
		// The limit applies to the pages of a round before the freeze, and only to those.
		if first := r.Rounds[0]; first.Frozen || first.WireBytes < largeScribbled || r.Options.BandwidthBytes == 0 {
			s.t.Errorf("the large file was not sent in a limited round: %+v", r.Rounds)
		}
		for _, round := range r.Rounds[1:] {
			if round.Bytes > largeScribbled/4 {
				s.t.Errorf("the large file was sent again: %+v", r.Rounds)
			}
		}
	}
}

// startScribbler runs the program from the writable layer. It writes there, to two tmpfs mounts and to a volume.
func (s site) startScribbler(program string) scribbler {
	s.sh("host-a", runImage+"--name scribble --stop-timeout 0 --tmpfs /run -v scribbles:/data localhost/test sh -ec "+
		"'mkdir /work; rm /bin/vi; cp "+program+" /work; exec /work/scribble /work /run /dev/shm /data'")
	return scribbler{"--container scribble", "/run/rt inspect -f {{.State.Pid}} scribble", "/work"}
}

func TestContainerLayers(t *testing.T) {
	program := buildScribble(t)
	for _, runtime := range []string{"podman", "docker"} {
		t.Run(runtime, func(t *testing.T) {
			s := containerLab(t, runtime, program)
			s.run("writes", func(s site) {
				s.startScribbler(program).roundTrip(s)
				s.sh("host-a", "/run/rt exec scribble test ! -e /bin/vi; /run/rt rm -f scribble")
			})
			s.run("directory in the layer", func(s site) {
				s.sh("host-a", runImage+"--name nested --stop-timeout 0 localhost/test sh -ec 'mkdir -p /srv/app; exec "+program+" /srv /srv/app'")
				w := scribbler{"--container nested --carry-directory /srv/app", "/run/rt inspect -f {{.State.Pid}} nested", "/srv"}
				w.roundTrip(s)
				s.sh("host-a", "/run/rt rm -f nested")
			})
			s.run("host directory at /dev/shm", func(s site) {
				s.mountHostMemory()
				s.leavesAlone("/run/segments", func() { s.move("host-b", "--container shm") })
				s.sh("host-b", "/run/rt rm -f shm")
			})
			s.run("existing volume", func(s site) {
				s.sh("host-a", runImage+"--name stored --stop-timeout 0 -v stored:/data localhost/test sleep 1000")
				s.sh("host-b", "/run/rt run --rm --pull never -v stored:/data localhost/test sh -c 'echo kept >/data/own'")
				s.leavesAlone(s.sh("host-b", "/run/rt volume inspect -f {{.Mountpoint}} stored"), func() {
					s.refused("--container stored", migrate.CodeFileDiffers, "only the destination has")
				})
				s.sh("host-a", "/run/rt rm -f stored")
			})
		})
	}
}

// mountHostMemory starts the container shm, whose /dev/shm is a directory with other files on each host.
func (s site) mountHostMemory() {
	for _, name := range []string{"host-a", "host-b"} {
		s.sh(name, "mkdir /run/segments; echo "+name+" >/run/segments/"+name)
	}
	s.sh("host-a", runImage+"--name shm --stop-timeout 0 -v /run/segments:/dev/shm localhost/test sleep 1000")
}

// leavesAlone checks that a directory of host-b is the same after some migrations have settled.
func (s site) leavesAlone(dir string, migrations func()) {
	s.t.Helper()
	list := "find " + dir + ` -printf '%p %i %y %m %U:%G %T@\n' -type f -exec cat {} ';'`
	before := s.sh("host-b", list)
	migrations()
	s.await("host-b", "! ls /run/pagurus/migrations/*.json /run/systemd/system/*.d/zz-pagurus* 2>/dev/null | grep .")
	if after := s.sh("host-b", list); after != before {
		s.t.Errorf("the destination had\n%s\nand now has\n%s", before, after)
	}
}

func TestUnitLayers(t *testing.T) {
	program := buildScribble(t)
	s := unitLab(t)
	start := func(s site, unit string, lines ...string) {
		for _, name := range []string{"host-a", "host-b"} {
			s.sh(name, "cat >/run/systemd/system/"+unit+".service <<'END'\n[Service]\n"+strings.Join(lines, "\n")+"\nEND\nsystemctl daemon-reload")
			s.t.Cleanup(func() { s.sh(name, "systemctl stop "+unit) })
		}
		s.sh("host-a", "systemctl start "+unit)
	}
	const idle = "ExecStart=sleep 1000"
	s.run("writes", func(s site) {
		for _, name := range []string{"host-a", "host-b"} {
			on(s.ctx, s.t, name, "cp", program, "/srv/local")
		}
		s.sh("host-a", "mkdir /srv/local/data")
		start(s, "scribble", "ExecStart=/srv/local/scribble /tmp /var/tmp /run/scribble /srv/local/data", "PrivateTmp=yes", "RuntimeDirectory=scribble scribble/inner")
		scribbler{"--unit scribble --carry-directory /srv/local/data", "systemctl show -P MainPID scribble", "/tmp"}.roundTrip(s)
	})
	s.run("existing runtime directory", func(s site) {
		start(s, "existing", idle, "RuntimeDirectory=existing")
		for _, prepare := range []string{"mkdir -m 700 /run/existing", "echo kept >/run/existing/own"} {
			s.sh("host-b", prepare)
			s.leavesAlone("/run/existing", func() { s.refused("--unit existing", migrate.CodeWorkload, "already exists") })
		}
		s.sh("host-b", "rm -r /run/existing")
		s.move("host-b", "--unit existing")
	})
	s.run("preserved runtime directory", func(s site) {
		start(s, "preserved", idle, "RuntimeDirectory=preserved", "RuntimeDirectoryPreserve=yes")
		s.sh("host-b", "mkdir -m 755 /run/preserved; echo kept >/run/preserved/own")
		s.leavesAlone("/run/preserved", func() {
			var r migrate.Report
			if code, stderr := s.ctl(&r, "move --from host-a --to host-b --unit preserved --rehearse"); code != 0 {
				s.t.Fatalf("rehearsal: exit code %d: %s", code, stderr)
			}
			s.settled(r.ID)
			s.move("host-b", "--unit preserved")
		})
		s.sh("host-b", "echo state >/run/preserved/state; systemctl restart preserved")
		s.move("host-a", "--unit preserved")
		s.want("host-a", "cat /run/preserved/state", "state")
	})
	s.run("filled by a dependency", func(s site) {
		start(s, "filler", "Type=oneshot", "ExecStart=sh -c 'mkdir -p /run/filled; echo kept >/run/filled/own'")
		start(s, "filled", idle, "RuntimeDirectory=filled", "[Unit]", "Wants=filler.service", "After=filler.service")
		s.refused("--unit filled", migrate.CodeWorkload, "/run/filled/own appeared")
		s.await("host-b", "! systemctl is-active filled")
		s.sh("host-b", "grep kept /run/filled/own")
	})
	s.run("host directory as runtime directory", func(s site) {
		for _, name := range []string{"host-a", "host-b"} {
			s.sh(name, "mkdir /srv/local/bound")
		}
		s.sh("host-a", "echo source >/srv/local/bound/file")
		start(s, "bound", idle, "RuntimeDirectory=bound", "BindPaths=/srv/local/bound:/run/bound")
		s.await("host-a", "grep -x sleep /proc/$(systemctl show -P MainPID bound)/comm")
		s.leavesAlone("/srv/local/bound", func() {
			s.refused("--unit bound --leave-directory /srv/local/bound", migrate.CodeWorkload, "is not private")
		})
	})
}

// TestMixedVersionsLayers migrates a container to and from an agent of an earlier revision.
func TestMixedVersionsLayers(t *testing.T) {
	if *oldRevision == "" {
		t.Skip("it builds an earlier revision: make test-versions")
	}
	old, program := oldPrograms(t), buildScribble(t)
	if help, err := exec.CommandContext(t.Context(), old+"/migratectl", "move", "--help").Output(); err != nil {
		t.Fatal(err)
	} else if !strings.Contains(string(help), "--container") {
		t.Skip("that revision does not migrate containers")
	}
	s := containerLab(t, "podman", program)
	runDaemon(s.ctx, t, host(t, "host-a"), "agent", old)
	s.await("host-c", "migratectl ps --host host-a")
	w := s.startScribbler(program)
	w.verify(s, "host-a")
	for _, to := range []string{"host-b", "host-a"} {
		s.move(to, w.flags)
		w.verify(s, to)
	}
	s.sh("host-a", "/run/rt exec scribble test ! -e /bin/vi; /run/rt rm -f scribble")
	s.mountHostMemory()
	s.leavesAlone("/run/segments", func() { // the second release takes it for a layer, which the destination refuses
		var r migrate.Report
		if code, stderr := s.ctl(&r, "move --from host-a --to host-b --container shm"); code != 0 && !strings.Contains(stderr, "would overwrite") {
			t.Errorf("exit code %d: %s", code, stderr)
		}
		t.Log(s.settled(r.ID).State)
	})
	s.sh("host-a", "/run/rt rm -f -a")
	s.sh("host-b", "/run/rt rm -f -a")
}
