package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// inPostCopy is the instant at which the process runs on host-b and its pages arrive slowly.
var inPostCopy = instant{point: "post-copy", held: "host-a", flags: []string{"--mode", "post-copy", "--bandwidth", "100Mbit"}}

// holdInPostCopy returns when the source agent has stopped, with pages missing on the destination.
func holdInPostCopy(t *testing.T) *fault {
	t.Helper()
	f := newFault(t, inPostCopy.held, inPostCopy.point)
	f.begin("--mode", "post-copy", "--bandwidth", "8Mbit")
	f.await("the migration to be held", f.isHeld)
	f.await("the report to show post-copy", func() bool {
		r := f.report()
		return r.Progress != nil && r.Progress.PostCopy
	})
	if r := f.report(); r.State != migrate.StateCommitted || !strings.Contains(r.Reason, "is lost if host-a is lost") {
		t.Errorf("in post-copy the migration is %s: %s", r.State, r.Reason)
	}
	return f
}

func TestPostCopySurvivesKills(t *testing.T) {
	testenv.Long(t)
	for _, victim := range []string{destination, source, leader} {
		t.Run(victim, func(t *testing.T) {
			f := holdInPostCopy(t)
			mustServe(t, f.clients, func() {
				back := f.kill(victim)
				f.await("the "+victim+" to be back", back)
				if victim == destination {
					out, _ := f.command("check", fmt.Sprint(f.process.PID), "--from", "host-b", "--to", "host-c").CombinedOutput()
					if !strings.Contains(string(out), string(migrate.CodeBusy)) {
						t.Errorf("a process that lacks pages is not busy: %s", out)
					}
				}
				f.letGo()
				f.process.Host = "host-b"
				content(f.ctx, t, f.process) // which reads all pages
				f.judge([]migrate.State{migrate.StateDone})
			})
			if rounds := f.report().Rounds; !rounds[len(rounds)-1].PostCopy {
				t.Errorf("the rounds are %+v", rounds)
			}
			f.end()
		})
	}
}

func TestPostCopyLosesSource(t *testing.T) {
	testenv.Long(t)
	f := holdInPostCopy(t)
	back := f.lose()
	if out, _ := f.command("fence", "host-a", "--json=false").CombinedOutput(); !strings.Contains(string(out), "KILLED") {
		t.Errorf("without --yes, fence says %s", out)
	}
	f.ask(new(any), "fence", "host-a", "--yes")
	if r := settled(f.ctx, t, f.id); r.State != migrate.StateLost || !strings.Contains(r.Reason, "can never arrive") {
		t.Errorf("the migration is %s: %s", r.State, r.Reason)
	}
	watch := f.command("watch", f.id)
	if out, _ := watch.CombinedOutput(); watch.ProcessState.ExitCode() != 5 {
		t.Errorf("watch exits with %d: %s", watch.ProcessState.ExitCode(), out)
	}
	back()
	f.await("no copy to be left", func() bool {
		copies, err := f.process.Copies()
		return err == nil && len(copies) == 0
	})
	_, _ = f.clients.End(), f.silent.End() // their server is gone
}

func TestChaosPostCopy(t *testing.T) {
	testenv.Long(t)
	chaos(t, []instant{inPostCopy}, append(eachDaemon("kill -9", "SIGSTOP"), singly("link cut", "link slow")...))
}

// The throttle ends with a cancellation and with the source agent, and does not disturb the process or its clients.
func TestThrottleIsLifted(t *testing.T) {
	testenv.Long(t)
	for _, trouble := range []string{"cancel", "kill -9"} {
		t.Run(trouble, func(t *testing.T) {
			f := newFault(t, "", "")
			mustServe(t, f.clients, func() {
				f.begin("--auto-converge", "--max-throttle", "50", "--max-rounds", "1000", "--max-downtime", "1ms", "--bandwidth", "40Mbit")
				f.await("the throttle", func() bool {
					r := f.report()
					return r.Progress != nil && r.Progress.Throttle == 50
				})
				troubles[trouble](f, "host-a", "agent")()
				f.judge([]migrate.State{migrate.StateAborted}) // which finds no tracer and no cgroup
			})
			f.end()
		})
	}
}
