package relay

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/parasite"
)

// A life is that of a process that has moved, between two hosts.
type life struct {
	at, home *testHost
	starter  *exec.Cmd
	said     *bufio.Scanner // what it hears
	copied   int            // who stands in for the process
	moved    *exec.Cmd
	relay    *image.Relay
}

func newLife(t *testing.T, users ...uint32) *life {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	l := &life{home: newTestHost(t, "host-a"), at: newTestHost(t, "host-b")}
	// The copy that was left, and who has started it.
	l.starter = exec.Command("sh", "-c", `sleep 1000 & echo $!; wait $!; echo $?`)
	out, err := l.starter.StdoutPipe()
	if err == nil {
		err = l.starter.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	l.said = bufio.NewScanner(out)
	if !l.said.Scan() {
		t.Fatal(l.said.Err())
	}
	if _, err := fmt.Sscan(l.said.Text(), &l.copied); err != nil {
		t.Fatal(err)
	}
	l.moved = exec.Command("sh", "-c", `trap "exit 7" TERM; echo ready; while :; do sleep 0.01; done`)
	movedOut, err := l.moved.StdoutPipe()
	if err == nil {
		err = l.moved.Start()
	}
	if err == nil {
		_, err = movedOut.Read(make([]byte, 10))
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = unix.Kill(l.copied, unix.SIGKILL)
		_ = l.moved.Process.Kill()
		_ = l.moved.Wait()
	})
	l.relay, err = l.home.LeaveLife("m", l.copied)
	if err == nil {
		err = l.at.EnterLife("m", *l.relay, l.moved.Process.Pid, users)
	}
	if err == nil {
		err = errors.Join(l.at.Commit("m"), l.home.Commit("m"))
	}
	if err != nil {
		t.Fatal(err)
	}
	vacate(t, l.copied)
	if err := l.home.Attend("m"); err != nil {
		t.Fatal(err)
	}
	return l
}

// mustHear checks what the starter hears of the end, which comes.
func (l *life) mustHear(t *testing.T, want string) {
	t.Helper()
	if !l.said.Scan() || strings.TrimSpace(l.said.Text()) != want {
		t.Errorf("who has started it hears %q", l.said.Text())
	}
	if err := l.starter.Wait(); err != nil {
		t.Error(err)
	}
	awaitNone(t, l.home, l.at)
}

// mustRun checks that the process has not ended with who stood in for it.
func (l *life) mustRun(t *testing.T) {
	t.Helper()
	if stat, err := (procfs.Process{PID: l.moved.Process.Pid}).Stat(); err != nil || stat.Exiting() {
		t.Errorf("the process has ended, too: %v", err)
	}
}

// TestLife: who has started a process that has moved sends it signals, and hears how it ends.
func TestLife(t *testing.T) {
	for name, tt := range map[string]struct {
		signal  unix.Signal
		restart bool // of both agents
		want    string
	}{
		"asked to end": {unix.SIGTERM, false, "7"},
		"killed":       {unix.SIGKILL, false, "137"},
		"agents":       {unix.SIGTERM, true, "7"},
		"killed there": {0, false, "137"},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLife(t)
			if tt.restart {
				l.home.restart()
				l.at.restart()
			}
			var err error
			if tt.signal == 0 {
				err = l.moved.Process.Kill()
			} else {
				err = unix.Kill(l.copied, tt.signal)
			}
			if err != nil {
				t.Fatal(err)
			}
			l.mustHear(t, tt.want)
		})
	}
}

// TestLimitedLife: who is trusted with the processes of some users has no signals sent to one that is root's, also by the next agent.
func TestLimitedLife(t *testing.T) {
	l := newLife(t, 54321)
	l.at.restart()
	// The last that is heard of the stand-in is its end, for which the process would be killed.
	if err := errors.Join(unix.Kill(l.copied, unix.SIGTERM), unix.Kill(l.copied, unix.SIGKILL)); err != nil {
		t.Fatal(err)
	}
	l.mustHear(t, "137")
	mustBeSpared(t, l.moved)
}

// mustBeSpared ends a process, and checks that nobody has done so before.
func mustBeSpared(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	_ = cmd.Process.Signal(unix.SIGUSR1)
	if err := cmd.Wait(); cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != unix.SIGUSR1 {
		t.Errorf("root's process has ended: %v", err)
	}
}

// TestLimitedGroup: of a job, those get its signals who are the users'.
func TestLimitedGroup(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	const his = 54321
	start := func(uid uint32, group int) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), "sleep", "1000")
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: group, Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		return cmd
	}
	leader := start(0, 0)
	member := start(his, leader.Process.Pid)
	(&record{PID: leader.Process.Pid, Users: []uint32{his}}).signalGroup(unix.SIGKILL)
	_ = member.Wait()
	mustBeSpared(t, leader)
}

// hungUp is what a shell says of who was ended by unknownEnd.
var hungUp = fmt.Sprint(128 + int(unknownEnd.Signal()))

// TestGiveWay: a process that comes home gets its id back from who stands in for it, and nobody else does.
func TestGiveWay(t *testing.T) {
	l := newLife(t)
	pid := l.moved.Process.Pid
	life := l.at.LifeOf(pid)
	if life == nil || life.Token != nil || l.at.LifeOf(l.copied) != nil || l.home.LifeOf(l.copied) != nil {
		t.Fatalf("its life is %v", life)
	}
	named := *life
	named.Token = make([]byte, 32)
	if err := l.at.EnterLife("another", named, pid, nil); err == nil || !strings.Contains(err.Error(), "already") {
		t.Errorf("another one in its place: %v", err)
	}
	other := &image.Relay{ID: "OTHER"}
	l.home.GiveWay(t.Context(), other, pid)
	if l.home.StandsIn(other, l.copied) || l.home.StandsIn(life, pid) || !l.home.StandsIn(life, l.copied) {
		t.Error("it is taken for another one, or the other way round")
	}
	l.home.GiveWay(t.Context(), life, l.copied)
	if _, err := os.Stat(fmt.Sprintf("/proc/%d", l.copied)); err == nil {
		t.Error("the id is still in use")
	}
	l.mustHear(t, hungUp)
	l.mustRun(t)
}

// TestGivenUp: who stands in for a process of which nothing is heard any more does not do so for ever.
func TestGivenUp(t *testing.T) {
	l := newLife(t)
	if err := l.at.Close(); err != nil {
		t.Fatal(err)
	}
	l.home.config.Patience = time.Millisecond
	l.home.restart()
	for len(l.home.List()) > 0 {
		<-time.After(time.Millisecond)
	}
	l.at.open()
	l.mustHear(t, hungUp)
	l.mustRun(t)
}

// TestLifeOver: nobody inherits the life of another process.
func TestLifeOver(t *testing.T) {
	l := newLife(t)
	if err := l.home.Close(); err != nil { // it does not hear of the end
		t.Fatal(err)
	}
	_ = l.moved.Process.Kill()
	_ = l.moved.Wait()
	if relay, err := l.at.SuspendLife("next", l.moved.Process.Pid); relay != nil || err != nil {
		t.Errorf("%v, %v", relay, err)
	}
	l.home.open()
	l.mustHear(t, "137")
}

func vacate(t *testing.T, pid int) {
	t.Helper()
	tracer := parasite.NewTracer()
	p, err := tracer.Seize(pid)
	if err == nil {
		err = p.Stop(t.Context())
	}
	if err == nil {
		err = p.Vacate(t.Context(), resource.StandInName)
	}
	if err := errors.Join(err, tracer.Close()); err != nil {
		t.Fatal(err)
	}
}

// TestExitStatusNotYetRecorded covers a process that is being reaped: it is no zombie, and its
// pidfd has no status yet. A process that is about to exit gives the same answers for longer.
func TestExitStatusNotYetRecorded(t *testing.T) {
	pidfd := -1
	cmd := exec.Command("sh", "-c", "sleep 0.1; exit 3")
	cmd.SysProcAttr = &syscall.SysProcAttr{PidFD: &pidfd}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pidfd)
	status := endOf(pidfd, cmd.Process.Pid)
	if err := cmd.Wait(); status.ExitStatus() != 3 {
		t.Errorf("got status %#x, want %v", status, err)
	}
}
