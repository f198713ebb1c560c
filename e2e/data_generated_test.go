package e2e

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

var (
	dataSeed     = flag.Uint64("data-seed", 1, "seed of the first generated service")
	dataServices = flag.Uint64("data-services", 12, "number of generated services of each kind")
)

// A generated service writes numbered records, and has no file open in between. Its counter is in memory,
// so a record that stays behind leaves a gap.
type generated struct {
	*rand.Rand
	name, dir string
	oneFile   bool
}

func (g generated) pick(choices ...string) string { return choices[g.IntN(len(choices))] }

// program writes to the directory that a shell expression names.
func (g generated) program(dir string) string {
	file := map[bool]string{true: "records", false: "records.$n"}[g.oneFile]
	return fmt.Sprintf(`dir=%s; n=0; while :; do n=$((n + 1)); echo $n >>"$dir/%s"; sleep 0.2; done`, dir, file)
}

func generate(s site, start func(site, *generated) (flags string)) {
	for seed := *dataSeed; seed < *dataSeed+*dataServices; seed++ {
		s.run(fmt.Sprint("seed ", seed), func(s site) {
			g := &generated{Rand: rand.New(rand.NewPCG(seed, 0)), name: fmt.Sprint("app", seed)}
			g.oneFile = g.IntN(2) == 0
			flags := start(s, g)
			hasAll := func(host string) {
				s.t.Helper()
				records := "cat " + g.dir + "/records " + g.dir + "/records.[0-9]* 2>/dev/null"
				s.await(host, "test $("+records+" | wc -l) -gt "+s.sh(host, records+" | wc -l"))
				s.want(host, records+" | sort -n | awk '$1 != NR { print \"record\", NR, \"is lost\"; exit }'", "")
			}
			hasAll("host-a")
			s.moveAsTold(flags)
			hasAll("host-b")
			s.move("host-a", flags)
			hasAll("host-a")
		})
	}
}

// moveAsTold migrates a workload to host-b. If that is refused, the last command of the refusal must succeed.
func (s site) moveAsTold(flags string) {
	s.t.Helper()
	var r migrate.Report
	code, stderr := s.ctl(&r, "move --from host-a --to host-b "+flags)
	if at := strings.LastIndex(stderr, "\n  migratectl "); code == 2 && at >= 0 {
		s.t.Log(stderr)
		code, stderr = s.ctl(&r, strings.TrimPrefix(strings.TrimSpace(stderr[at:]), "migratectl "))
	}
	if code != 0 {
		s.t.Fatalf("exit code %d: %s", code, stderr)
	}
	s.settled(r.ID)
}

// seed gives the destination nothing, an empty directory, or an outdated copy.
func (g generated) seed(s site, create string) {
	s.sh("host-a", create)
	s.sh("host-b", g.pick(":", create, create+"; echo 0 >"+g.dir+"/records"))
}

func TestDataOfGeneratedUnits(t *testing.T) {
	s := servicesLab(t)
	s.onBoth("mount -t tmpfs -o mode=755 none /home; groupadd -g 2400 team; useradd -m -u 2345 -G team deploy; useradd --system -u 804 -G team keeper")
	generate(s, func(s site, g *generated) string {
		user := g.pick("root", "deploy", "keeper", "www-data")
		top := g.pick("/var/lib/", "/var/www/", "/var/opt/", "/srv/local/", "/usr/local/share/", "/home/deploy/", "/home/deploy/.local/share/") + g.pick(g.name, "other-"+g.name)
		g.dir = top + g.pick("", "/data", "/a/b/c/d/e")
		access := g.pick("-o "+user, "-m 777", "-m 775 -g "+strings.NewReplacer("deploy", "team", "keeper", "team").Replace(user))
		g.seed(s, "install -d "+access+" "+g.dir)
		settings := g.pick("", "PrivateTmp=yes", "ProtectSystem=strict\nReadWritePaths="+g.dir)
		naming := [][2]string{{g.dir, ""}, {".", "\nWorkingDirectory=" + g.dir}, {"$DATA", "\nEnvironment=DATA=" + g.dir}, {"$1", " " + g.dir}}[g.IntN(4)]
		s.onBoth("echo " + migrate.ShellQuote(g.program(naming[0])) + " >/usr/local/bin/" + g.name)
		s.t.Cleanup(func() { s.onBoth("rm -rf " + top) })
		unit := fmt.Sprintf("%[1]s.service\n[Service]\nUser=%[2]s\n%[3]s\nExecStart=sh /usr/local/bin/%[1]s%[4]s", g.name, user, settings, naming[1])
		s.t.Logf("%s (%s)\n%s", g.dir, access, unit)
		s.install(unit)
		s.sh("host-a", "systemctl start "+g.name)
		return "--unit " + g.name
	})
	s.run("single file", func(s site) {
		s.install("single.service\n[Service]\nExecStart=sh -c 'while :; do echo >>/var/lib/lines; sleep 0.2; done'")
		s.sh("host-a", "echo first >/var/lib/lines; systemctl start single")
		s.sh("host-b", "echo own >/var/lib/lines")
		s.moveAsTold("--unit single")
		s.want("host-b", "head -qn1 /var/lib/lines /var/lib/lines.old-*; echo second >>/var/lib/lines", "first\nown")
		s.move("host-a", "--unit single")
		s.want("host-a", "grep . /var/lib/lines; ls -d /var/lib/dpkg", "first\nsecond\n/var/lib/dpkg")
	})
	s.run("SQLite", func(s site) {
		source, err := os.ReadFile(script(s.t, "sqlite/writer.py"))
		if err != nil {
			s.t.Fatal(err)
		}
		s.onBoth("printf %s " + migrate.ShellQuote(string(source)) + " >/usr/local/bin/writer.py")
		s.install("db.service\n[Service]\nDynamicUser=yes\nStateDirectory=db\nExecStart=sh -c 'cd /var/lib/db; exec /usr/bin/python3 /usr/local/bin/writer.py wal 2>errors'")
		s.await("host-a", "systemctl start db; test -s /var/lib/db/commits")
		for _, to := range []string{"host-b", "host-a"} {
			s.move(to, "--unit db")
			s.want(to, "cd /var/lib/db; "+commitsGoOn, "")
		}
	})
}

func TestDataOfGeneratedContainers(t *testing.T) {
	generate(stack{runtime: "docker", a: current}.lab(t, ""), func(s site, g *generated) string {
		top := g.pick("/srv/local/", "/var/lib/", "/etc/") + g.name
		g.dir = top + "/data"
		g.seed(s, "install -d -m 777 "+g.dir)
		s.sh("host-a", "install -m 666 /dev/null "+g.dir+"/records")
		mounts := []string{"-v $top/data:/app/data", "-v $top:/app", "-v $top:/app:ro -v $top/data:/app/data", "-v $top/data:/app/data -v $top/data:/view:ro", "-v $top:/app --tmpfs /app/tmp"}
		if g.oneFile {
			mounts = append(mounts, slices.Repeat([]string{"-v $top/data/records:/app/data/records"}, 3)...)
		}
		run := fmt.Sprintf("top=%s; %s--name %s --user %s %s %s localhost/test sh -c %s",
			top, runQuickly, g.name, g.pick("0", "1000"), g.pick("", "--read-only", "--cap-drop all"), g.pick(mounts...), migrate.ShellQuote(g.program("/app/data")))
		s.t.Log(run)
		s.t.Cleanup(func() { s.onEither("/run/rt rm -f " + g.name) })
		s.sh("host-a", run)
		return "--container " + g.name
	})
}
