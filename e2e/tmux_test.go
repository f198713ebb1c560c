package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestTmux moves a tmux server that nobody is attached to: a shell that writes all the time, one with jobs in the foreground
// and in the background, and an editor with text that is not saved yet.
func TestTmux(t *testing.T) {
	testenv.Long(t)
	need(t, "tmux")
	need(t, "vi")
	ctx := limit(t, 2*time.Minute)
	p := start(ctx, t, "host-a", "sh", "-c", `echo ready; exec tmux -D -f /dev/null -S "$0.tmux"`, "$ASK")
	dir := filepath.Dir(p.Ask)
	command := func(args ...string) []string { return append([]string{"tmux", "-N", "-S", p.Ask + ".tmux"}, args...) }
	err := testbed.Await(ctx, "tmux to answer", func() (bool, error) {
		_, err := host(t, p.Host).Exec(ctx, command("show-options", "-s")...)
		return err == nil, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	tmux := func(args ...string) {
		t.Helper()
		on(ctx, t, p.Host, command(args...)...)
	}
	keys := func(session string, keys ...string) {
		t.Helper()
		tmux(append([]string{"send-keys", "-t", session}, keys...)...)
	}

	tmux("new-session", "-d", "-s", "writer", "-c", dir, "sh")
	tmux("pipe-pane", "-t", "writer", "cat >"+dir+"/written")
	keys("writer", "until [ -e end ]; do echo $((i = i + 1)); done; echo over", "Enter")
	tmux("new-session", "-d", "-s", "jobs", "-c", dir, "sh")
	keys("jobs", "n=7; cat >heard &", "Enter", "sleep 1000", "Enter") // the one in the background stops, as it reads
	tmux("new-session", "-d", "-s", "editor", "-c", dir, "vi -u NONE text; tmux wait-for -S saved")
	keys("editor", "iat first", "Enter")
	text, hosts := "at first\n", ""
	for range 2 {
		for _, to := range []string{"host-b", "host-a"} {
			moved(ctx, t, p, to)
			keys("editor", "on "+to, "Enter")
			text += "on " + to + "\n"
			tmux("new-window", "-d", "-t", "jobs", "-c", dir, "cat /proc/sys/kernel/hostname >>hosts; tmux wait-for -S new")
			tmux("wait-for", "new")
			hosts += to + "\n"
		}
	}

	keys("editor", "at last", "Escape", ":wq", "Enter")
	tmux("wait-for", "saved")
	keys("jobs", "C-c")
	keys("jobs", "echo $n $? >jobs; fg; tmux wait-for -S jobs", "Enter", "in the foreground", "Enter", "C-d")
	tmux("wait-for", "jobs")
	if err := os.WriteFile(filepath.Join(dir, "end"), nil, 0o666); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"text": text + "at last\n", "hosts": hosts, "jobs": "7 130\n", "heard": "in the foreground\n"} {
		if got, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(got) != want {
			t.Errorf("%s: %q instead of %q, %v", name, got, want, err)
		}
	}
	var written []byte
	err = testbed.Await(ctx, "all that the first shell has written", func() (bool, error) {
		written, err = os.ReadFile(filepath.Join(dir, "written"))
		return strings.Contains(string(written), "\nover\r\n"), err
	})
	if err != nil {
		t.Fatal(err)
	}
	_, numbers, _ := strings.Cut(string(written), "echo over\r\n")
	numbers, _, _ = strings.Cut(numbers, "over")
	n := 0
	for line := range strings.Lines(numbers) {
		if n++; line != fmt.Sprintf("%d\r\n", n) {
			t.Fatalf("line %d is %q", n, line)
		}
	}
	t.Logf("%d lines", n)
}
