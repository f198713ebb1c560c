package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestLogs: connections with the journal and syslog go on with the new host's, in the program's own name. One with another service
// is in the way, by name and owner, unless it may end.
func TestLogs(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx, heard := limit(t, time.Minute), t.TempDir()
	root := "/srv/local/" + filepath.Base(filepath.Dir(heard))
	service := start(ctx, t, "host-a", "python3", script(t, "logs.py"), "serve", root, heard+"/host-a")
	start(ctx, t, "host-b", "python3", script(t, "logs.py"), "serve", root, heard+"/host-b")
	p := start(ctx, t, "host-a", "python3", script(t, "logs.py"), "talk", root, "$ASK")
	for want, flags := range map[string][]string{
		fmt.Sprintf("(%d, python3) at %s/service", service.PID, root): nil,
		root + "/dev/log": {"--unix-sockets", "close", "--syslog", "refuse"},
	} {
		if r, err := bed.Move(ctx, p, "host-b", flags...); err != nil || r.State != migrate.StateRefused || !strings.Contains(r.Stderr, want) {
			t.Fatalf("with %v it is not refused for %s: %+v, %v", flags, want, r, err)
		}
	}
	says := func(want string) {
		t.Helper()
		err := host(t, p.Host).Kill(ctx, p.PID, unix.SIGUSR1)
		if err == nil {
			err = testbed.Await(ctx, want, func() (bool, error) { return strings.HasSuffix(p.Output(), want+"\n"), nil })
		}
		if err != nil {
			t.Fatal(err, p.Output())
		}
	}
	logged := func(by string, lines ...string) {
		t.Helper()
		who := fmt.Sprint(p.PID, " 4711 ")
		want := who + strings.Join(lines, "\n"+who) + "\n"
		var have []byte
		if err := testbed.Await(ctx, want, func() (bool, error) {
			have, _ = os.ReadFile(heard + "/" + p.Host + "-" + by) // not there yet
			return string(have) == want, nil
		}); err != nil {
			t.Fatalf("%v: %s has %q", err, by, have)
		}
	}
	for _, trip := range [][2]string{{"host-b", "heard b'hello' b''"}, {"host-a", "heard b'' b''"}} {
		moved(ctx, t, p, trip[0], "--unix-sockets", "close")
		says(trip[1])
		logged("journal", "python3", "", "6", "1", "0", "0", "0", "on "+p.Host)
		logged("syslog", "on "+p.Host)
	}
	moved(ctx, t, p, "host-b", "--syslog", "close")
	says("Broken pipe")
}
