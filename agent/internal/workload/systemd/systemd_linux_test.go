package systemd

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command/commandtest"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// recorded returns the recorded properties of a unit, with some changed.
func recorded(t *testing.T, unit string, changes ...string) properties {
	t.Helper()
	text, err := os.ReadFile("../testdata/systemd/" + unit + ".show")
	if err != nil {
		t.Fatal(err)
	}
	p := sd.ParseProperties(string(text))
	maps.Copy(p, sd.ParseProperties(strings.Join(changes, "\n")))
	return p
}

func TestMigratable(t *testing.T) {
	for _, c := range []struct{ unit, change, want string }{
		{"redis-server", "", ""},
		{"nginx", "", ""},
		{"memcached", "", "is inactive (dead)"},
		{"nginx", "SubState=reload", "(reload)"},
		{"nginx", "Transient=yes", "Transient=yes"},
	} {
		if err := recorded(t, c.unit, c.change).migratable(c.unit); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s with %q: got %v, want %q", c.unit, c.change, err, c.want)
		}
	}
}

func TestRecordedDirectories(t *testing.T) {
	for _, c := range []struct{ unit, runtime, declared string }{
		{"redis-server", "/run/redis", "/etc/redis /run/redis /var/lib/redis /var/log/redis /var/run/redis"},
		{"nginx", "", ""},
		{"systemd-journald", "", "/run/systemd/journal"}, // preserved
	} {
		file, _ := filepath.Abs("../testdata/systemd/" + c.unit + ".show")
		commandtest.Fake(t, map[string]string{"systemctl": "cat " + migrate.ShellQuote(file)})
		declared, err := Manager{}.DeclaredDirectories(t.Context(), []migrate.Process{{PID: 7, Workload: "unit/" + c.unit + ".service"}})
		if slices.Sort(declared[7]); err != nil || strings.Join(declared[7], " ") != c.declared {
			t.Errorf("%s declares %v, %v", c.unit, declared, err)
		}
		if got := strings.Join(recorded(t, c.unit).runtimeDirectories(), " "); got != c.runtime {
			t.Errorf("%s has the runtime directories %q", c.unit, got)
		}
	}
}

func TestAddressWarnings(t *testing.T) {
	inventory := &image.Image{Files: []image.File{{TCP: &tcprepair.Socket{State: tcprepair.Listen, Local: netip.MustParseAddrPort("10.0.0.7:6379")}}}}
	for _, c := range []struct {
		service, change string
		want            int
	}{
		{"10.0.0.7/24", "", 1},
		{"10.0.0.8/24", "", 0},
		{"10.0.0.7/24", "ExecCondition={ argv[]=migratectl address wait 10.0.0.7 --unit %n ; }", 0},
	} {
		got := recorded(t, "redis-server", c.change).addressWarnings(inventory, []netip.Prefix{netip.MustParsePrefix(c.service)})
		if len(got) != c.want || c.want > 0 && !strings.Contains(got[0].Hint, "redis-server.service.d") {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

func TestParseTimespan(t *testing.T) {
	for text, want := range map[string]int64{"": 0, "0": 0, "infinity": 0, "250ms": 250e3, "1min 30s": 90e6, "1.5s": 1.5e6, "2h 1us": 7200e6 + 1, "soon": -1, "3fortnights": -1} {
		if got, err := parseTimespan(text); (err != nil) != (want < 0) || err == nil && got != want {
			t.Errorf("%q: got %d and %v, want %d", text, got, err, want)
		}
	}
}

func TestParseStore(t *testing.T) {
	const state = "current-job-id=7\n\nweb.service.d\nfd-store-fd=9 other 1\n\nweb.service\nstate=running\n" +
		"fd-store-fd=41 \"a \\\"b\\\"\" 1\nfd-store-fd=42 plain 0\n\nnext.service\nfd-store-fd=43 \"next\" 1\n"
	var got []string
	for _, e := range parseStore(state, "web.service") {
		got = append(got, fmt.Sprint(e.FD, "|", e.Name, "|", e.Poll))
	}
	if want := []string{`41|a "b"|true`, "42|plain|false"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNamedPaths(t *testing.T) {
	p := properties{"ExecStart": "{ path=/bin/app ; argv[]=/bin/app -c/etc/app.conf --data=/srv/app/ a/b ; }", "Environment": `"DIRS=/one:/two" RATIO=1/2 URL=http://host/x DB=sqlite:////srv/db`}
	if got, want := strings.Join(p.namedPaths(), " "), "/bin/app /etc/app.conf /srv/app /one /two /srv/db"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestPrivateDirectories(t *testing.T) {
	disk := &procfs.Mount{Mountpoint: "/", Root: "/", Major: 8, FSType: "ext4", Options: "rw"}
	run := &procfs.Mount{Mountpoint: "/run", Root: "/", Minor: 25, FSType: "tmpfs", Options: "rw"}
	from := func(m *procfs.Mount, root, at string) *procfs.Mount {
		return &procfs.Mount{Mountpoint: at, Root: root, Major: m.Major, Minor: m.Minor, FSType: m.FSType, Options: "rw"}
	}
	tmpfs := func(at, options string) *procfs.Mount {
		return &procfs.Mount{Mountpoint: at, Root: "/", Minor: 77, FSType: "tmpfs", Options: options}
	}
	tmp, varTmp := from(disk, "/tmp/systemd-private-1-a.service-x/tmp", "/tmp"), from(disk, "/var/tmp/systemd-private-1-a.service-y/tmp", "/var/tmp")
	for name, c := range map[string]struct {
		own  []*procfs.Mount
		want string
	}{
		"no sandbox":                   {nil, ""},
		"PrivateTmp":                   {[]*procfs.Mount{tmp, varTmp}, "/tmp /var/tmp"},
		"BindPaths over a private one": {[]*procfs.Mount{tmp, varTmp, from(disk, "/srv/keep", "/var/tmp")}, "/tmp"},
		"BindPaths from a host tmpfs":  {[]*procfs.Mount{from(run, "/keep", "/var/tmp")}, ""},
		"disconnected, only /tmp":      {[]*procfs.Mount{tmpfs("/tmp", "rw,nosuid")}, "/tmp"},
		"read-only and system mounts":  {[]*procfs.Mount{tmpfs("/home", "ro"), tmpfs("/dev", "rw"), tmpfs("/run/credentials/a.service", "rw")}, ""},
	} {
		host := []*procfs.Mount{disk, run}
		if got := strings.Join(privateDirectories(sandbox.Mounts{Own: slices.Concat(host, c.own), Host: host}), " "); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
