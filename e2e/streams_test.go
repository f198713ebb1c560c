package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// A pipeline of three programs, the one in the middle of which moves alone: who writes to it and who reads from it
// stay where they are.
type pipeline struct {
	whole *testbed.Process // the shell
	*testbed.Process
	dir string
}

func startPipeline(ctx context.Context, t *testing.T, middle ...string) *pipeline {
	t.Helper()
	return startAround(ctx, t, append([]string{"sh", script(t, "pipeline.sh"), "$ASK"}, middle...)...)
}

// startAround starts a program that starts another one, which has the name "middle" among its arguments.
func startAround(ctx context.Context, t *testing.T, args ...string) *pipeline {
	t.Helper()
	return middleOf(ctx, t, start(ctx, t, "host-a", args...))
}

// middleOf finds that one: the oldest, if it has started others.
func middleOf(ctx context.Context, t *testing.T, whole *testbed.Process) *pipeline {
	t.Helper()
	p := &pipeline{whole: whole, dir: filepath.Dir(whole.Ask)}
	q := *whole
	q.Ask = filepath.Join(p.dir, "middle")
	p.Process = &q
	err := testbed.Await(ctx, "the program in the middle", func() (bool, error) {
		copies, err := q.Copies()
		if err != nil || len(copies) == 0 {
			return false, err
		}
		q.PID = slices.MinFunc(copies, func(a, b testbed.Copy) int { return a.PID - b.PID }).PID
		return true, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if copies, _ := q.Copies(); len(copies) > 0 { // it has failed
			_ = q.End(context.WithoutCancel(ctx), unix.SIGKILL)
		}
	})
	return p
}

// mustArrive has who writes end, and everybody else does then.
func (p *pipeline) mustArrive(ctx context.Context, t *testing.T) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(p.dir, "end"), nil, 0o666); err != nil {
		t.Fatal(err)
	}
	sums := make(map[string]string)
	err := testbed.Await(ctx, "the end of the pipeline", func() (bool, error) {
		for _, name := range []string{"sent", "received"} {
			sum, err := os.ReadFile(filepath.Join(p.dir, name))
			if err != nil {
				return false, nil
			}
			sums[name] = string(sum)
		}
		return true, nil
	})
	if err != nil || sums["sent"] != sums["received"] {
		t.Errorf("%v, %v%s", sums, err, bed.Logs("host-a", "host-b", "host-c"))
	}
	t.Log(sums["sent"])
}

// TestStreams: who stands between two pipes of others moves, on, and home, while these write and read as fast as they can; also where
// agents are killed meanwhile.
func TestStreams(t *testing.T) {
	need(t, "python3")
	for _, middle := range [][]string{{"cat", "-"}, {"python3", script(t, "between.py")}} {
		for _, killed := range []string{"", "host-a", "host-b"} {
			t.Run(middle[0]+" "+killed, func(t *testing.T) {
				if middle[0] != "cat" || killed == "host-b" {
					testenv.Long(t)
				}
				ctx := limit(t, 3*time.Minute)
				p := startPipeline(ctx, t, middle...)
				var first string
				for i, to := range []string{"host-b", "host-c", "host-a", "host-b"} {
					r := moved(ctx, t, p.Process, to)
					if !slices.ContainsFunc(r.Warnings, func(f migrate.Finding) bool { return f.Code == migrate.CodeRelayed }) {
						t.Errorf("warnings %v", r.Warnings)
					}
					if i == 0 {
						first = r.ID
					}
					if killed != "" {
						if err := host(t, killed).Daemon("agent").Kill(ctx); err != nil {
							t.Fatal(err)
						}
						agentAnswers(ctx, t, killed)
					}
				}
				awaitStreams(ctx, t, first, 2)
				p.mustArrive(ctx, t)
				awaitStreams(ctx, t, first, 0)
			})
		}
	}
}

// TestStarter: who has started a program that answers by its standard streams does not notice that it moves: it hears its end, and has it end.
func TestStarter(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, 2*time.Minute)
	p := startAround(ctx, t, "python3", script(t, "parent.py"), "$ASK")
	for _, to := range []string{"host-b", "host-c", "host-b"} {
		moved(ctx, t, p.Process, to)
	}
	refused(ctx, t, &testbed.Process{PID: p.PID, Host: "host-a"}, "host-b", migrate.CodeOwnDaemon) // it is not there
	if err := os.WriteFile(filepath.Join(p.dir, "end"), nil, 0o666); err != nil {
		t.Fatal(err)
	}
	var result []byte
	err := testbed.Await(ctx, "the result", func() (bool, error) {
		var err error
		result, err = os.ReadFile(filepath.Join(p.dir, "result"))
		return err == nil, nil
	})
	if err != nil || string(result) != "ok" {
		t.Errorf("%s, %v%s", result, err, bed.Logs("host-a", "host-b", "host-c"))
	}
}

// TestJob moves jobs that somebody has started at a shell, in the foreground and in the background. What he types, Ctrl-C
// and Ctrl-D reach who they are meant for, and the shell hears how a job ends.
func TestJob(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, 2*time.Minute)
	p := startAround(ctx, t, "python3", script(t, "job.py"), "$ASK", "typist")
	r := moved(ctx, t, p.Process, "host-b")
	for _, code := range []migrate.Code{migrate.CodeRelayed, migrate.CodeLost} {
		if !slices.ContainsFunc(r.Warnings, func(f migrate.Finding) bool { return f.Code == code && strings.Contains(f.Detail, "terminal") }) {
			t.Errorf("no %s among %v", code, r.Warnings)
		}
	}
	content(ctx, t, p.whole)
	moved(ctx, t, p.Process, "host-c")
	if err := host(t, "host-a").Daemon("agent").Kill(ctx); err != nil {
		t.Fatal(err)
	}
	agentAnswers(ctx, t, "host-a")
	content(ctx, t, p.whole)
	content(ctx, t, p.whole) // which ends it, and starts another one
	moved(ctx, t, middleOf(ctx, t, p.whole).Process, "host-b")
	content(ctx, t, p.whole)
}

// awaitStreams waits until a migration tells that host-a relays so many.
func awaitStreams(ctx context.Context, t *testing.T, id string, want int) {
	t.Helper()
	err := testbed.Await(ctx, "streams to be relayed otherwise", func() (bool, error) {
		<-time.After(100 * time.Millisecond)
		var r migrate.Report
		_, _, err := bed.Run(ctx, &r, "show", id)
		if want == 0 {
			return len(r.PassedOn) == 0, err
		}
		return slices.ContainsFunc(r.PassedOn, func(p migrate.PassedOn) bool { return p.Host == "host-a" && p.Streams >= want }), err
	})
	if err != nil {
		t.Error(err)
	}
}

// TestStreamsEnd: who writes hears that nobody reads any more, on another host.
func TestStreamsEnd(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, time.Minute)
	p := startPipeline(ctx, t, "cat", "-")
	moved(ctx, t, p.Process, "host-b")
	on(ctx, t, "host-a", "pkill", "-f", script(t, "drain.py"))
	err := testbed.Await(ctx, "the program in the middle to end, and who writes to it", func() (bool, error) {
		copies, err := p.Copies()
		return len(copies) == 0 && strings.Contains(p.whole.Output(), "over"), err
	})
	if err != nil {
		t.Error(err)
	}
}

// TestStreamsOtherwise: they need not be relayed.
func TestStreamsOtherwise(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, time.Minute)
	p := startPipeline(ctx, t, "cat", "-")
	r, err := bed.Move(ctx, p.Process, "host-b", "--stdio", "refuse")
	if err != nil {
		t.Fatal(err)
	}
	if r.Code != 2 || len(r.Blockers) != 3 || r.Blockers[0].Code != migrate.CodeOutsideEnd || !strings.Contains(r.Blockers[0].Hint, "--stdio relay") {
		t.Errorf("exit code %d, %v", r.Code, r.Blockers)
	}
	log := fmt.Sprintf("/var/log/pagurus/stdio/cat-%d.log", p.PID)
	t.Cleanup(func() {
		for path := log; path != "/var/log"; path = filepath.Dir(path) {
			_ = os.Remove(path) // others may have logs there
		}
	})
	if r, err = bed.Move(ctx, p.Process, "host-b", "--stdio", "detach"); err != nil || r.Code != 0 { // it ends as soon as it is there
		t.Fatal(err, r.Stderr)
	}
	err = testbed.Await(ctx, "the end of who has nothing more to read, and of the pipeline", func() (bool, error) {
		copies, err := p.Copies()
		return len(copies) == 0 && strings.Contains(p.whole.Output(), "over"), err
	})
	if err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(log); err != nil {
		t.Error(err)
	}
}

// TestLogsOfOthers: a program of a script moves, and both go on writing to the script's log: no line is lost, or written over.
func TestLogsOfOthers(t *testing.T) {
	testenv.Long(t)
	for name, tt := range map[string]struct {
		opening string
		flags   []string
	}{"position in common": {">", nil}, "appended to": {">>", nil}, "where files go along": {">", []string{"--carry-files"}}} {
		t.Run(name, func(t *testing.T) {
			ctx := limit(t, time.Minute)
			log := fmt.Sprint("/srv/local/script-", time.Now().UnixNano())
			p := startAround(ctx, t, "sh", "-c", `
				echo ready
				exec `+tt.opening+log+` 2>&1
				count='i=0; until [ -e end ]; do i=$((i + 1)); echo $1 $i; sleep 0.002; done; echo $1 $((i + 1)) last'
				sh -c "$count" "$PWD/middle" job &
				(set script; eval "$count")
				wait; echo over; exec sleep 1000`, "$ASK")
			r, err := bed.Move(ctx, p.Process, "host-b", "--stdio", "refuse")
			if err != nil || r.Code != 2 || !strings.Contains(r.Stderr, "is a log of process") {
				t.Errorf("exit code %d, %v: %s", r.Code, err, r.Stderr)
			}
			for _, to := range []string{"host-b", "host-c"} {
				r := moved(ctx, t, p.Process, to, tt.flags...)
				if !slices.ContainsFunc(r.Warnings, func(f migrate.Finding) bool { return f.Code == migrate.CodeRelayed }) {
					t.Errorf("warnings %v", r.Warnings)
				}
			}
			var written string
			err = os.WriteFile(filepath.Join(p.dir, "end"), nil, 0o666)
			if err == nil {
				err = testbed.Await(ctx, "the last lines", func() (bool, error) {
					written = on(ctx, t, "host-a", "cat", log)
					return strings.Count(written, "last") == 2 && strings.Contains(written, "over"), nil
				})
			}
			if err != nil {
				t.Fatal(err, bed.Logs("host-a", "host-c"))
			}
			if !strings.HasSuffix(strings.TrimSpace(written), "over") {
				t.Errorf("the script has heard of the job's end before its last line: %s", written[max(0, len(written)-100):])
			}
			counted := make(map[string]int)
			for line := range strings.Lines(written) {
				who, _, _ := strings.Cut(line, " ")
				if counted[who]++; !strings.HasPrefix(line, "over") && !strings.HasPrefix(line, fmt.Sprint(who, " ", counted[who])) {
					t.Fatalf("line %d of %s is %q", counted[who], who, line)
				}
			}
		})
	}
}
