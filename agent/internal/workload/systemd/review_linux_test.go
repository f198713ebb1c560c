package systemd

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestParseSettings(t *testing.T) {
	const text = "\ufeff[Unit]\n# comment \\\nDescription = a \\\n; skipped\n  b\n\n[Service]\r\nExecStart=x \\\\\nno assignment\nUser=\\"
	want := []setting{{"Unit", "Description", "a  b"}, {"Service", "ExecStart", `x \\`}, {"Service", "User", ""}}
	if got := parseSettings(text); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestUnreviewed(t *testing.T) {
	for _, c := range []struct{ unit, file, change, want string }{
		{"redis-server", "[Service]\nType=notify\nLimitNOFILE=65535\nPrivateUsers=true\n[Install]\nAlias=redis.service", "", ""},
		{"systemd-journald", "[Unit]\nConditionVirtualization=!container\nX-Own=1\n[Service]\nWatchdogSec=3min\n[X-Tool]\nKey=1", "", ""},
		{"nginx", "[Service]\nType=dbus\nBusName=org.example", "", "BusName=org.example Type=dbus"},
		{"nginx", "[Service]\nRootDirectory=/srv", "", "RootDirectory=/srv"},
		{"nginx", "[Service]\nRootDirectory=/srv\nRootDirectory=\nDelegate=yes\nDelegate=False", "", ""},
		{"nginx", "[Service]\nFromANewerSystemd=yes", "", "FromANewerSystemd=yes"},
		{"nginx", "[Unit]\nUser=app", "", "User=app"},
		{"nginx", "[Socket]\nListenStream=80\nAccept=yes", "", "Accept=yes"},
		{"nginx", "", "JoinsNamespaceOf=other.service", "JoinsNamespaceOf=other.service"},
		{"nginx", "", "NewDependencyOf=a.service b.target", "NewDependencyOf=a.service b.target"},
	} {
		file := filepath.Join(t.TempDir(), "unit")
		if err := os.WriteFile(file, []byte(c.file), 0o600); err != nil {
			t.Fatal(err)
		}
		found, err := recorded(t, c.unit, "FragmentPath="+file, "DropInPaths=", c.change).unreviewed()
		if got := strings.Join(found, " "); err != nil || got != c.want {
			t.Errorf("%+v: got %q and %v", c, got, err)
		}
	}
}
