package systemd

import (
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command/commandtest"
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

func TestRecordedUnitsAreSupported(t *testing.T) {
	for _, c := range []struct{ unit, change, want string }{
		{"redis-server", "", ""},
		{"nginx", "", ""},
		{"memcached", "", "is inactive (dead)"},
		{"systemd-journald", "", "socket-activated"},
		{"systemd-journald", "TriggeredBy=", "WatchdogUSec=3min"},
		{"nginx", "Type=dbus", "Type=dbus"},
		{"nginx", "DynamicUser=yes", "DynamicUser=yes"},
		{"nginx", "RootDirectory=/srv", "RootDirectory=/srv"},
	} {
		if err := recorded(t, c.unit, c.change).supported(c.unit); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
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
