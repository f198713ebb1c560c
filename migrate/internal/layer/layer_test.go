package layer

import (
	"os"
	"os/exec"
	"testing"
)

func TestRoundsMakeAnEqualCopy(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	run := func(dir, script string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
		return string(out)
	}
	outside := t.TempDir()
	run(to, "ln -s "+outside+" dir") // must be replaced, not followed
	sender, receiver := NewSender([]string{from}, ""), NewReceiver([]string{to})
	for _, change := range []string{
		"mkdir -p dir/sub; seq 400000 >dir/large; echo a >dir/sub/a; ln dir/sub/a hard; ln -s nowhere soft; chmod 750 dir",
		"echo b >>dir/sub/a; truncate -s 10 dir/large; rm soft; mkdir soft",
		"rm -r dir; echo c >dir",
	} {
		run(from, change)
		if err := sender.Round(func(string) bool { return false }, receiver.Apply); err != nil {
			t.Fatal(err)
		}
		const list = `find . -mindepth 1 -printf '%p %y %m %U %G %l\n' | sort; find . -type f -exec cksum {} + | sort`
		if got, want := run(to, list), run(from, list); got != want {
			t.Errorf("after %s, the copy is\n%swant\n%s", change, got, want)
		}
	}
	if entries, err := os.ReadDir(outside); err != nil || len(entries) > 0 {
		t.Errorf("outside the root: %v, %v", entries, err)
	}
}
