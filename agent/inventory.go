package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/agent/hook"
	"github.com/pagurus-project/pagurus/agent/internal/survey"
	"github.com/pagurus-project/pagurus/agent/relay"
	"github.com/pagurus-project/pagurus/internal/procfs"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/migrate/target"
	"github.com/pagurus-project/pagurus/parasite"
)

// ownPrograms are the daemons that no coordinator may move: it could not give
// the next order any more. The last three have no file: they keep streams, userfaultfds and the systemd scope open.
var ownPrograms = []string{"migrate-agent", "migrate-coordinator", "memfd:" + relay.KeeperName, "memfd:" + target.PagerName, "memfd:" + sd.ScopeAnchor}

// OwnDaemon reports whether a process is one of the project's daemons.
func OwnDaemon(pid int) bool {
	_, own := ownDaemon(pid)
	return own
}

// ownDaemon names the program, too.
func ownDaemon(pid int) (program string, own bool) {
	exe, err := procfs.Process{PID: pid}.Link("exe")
	if err != nil {
		return "", pid == os.Getpid()
	}
	exe, _ = procfs.CutDeleted(exe) // after an upgrade
	program = filepath.Base(exe)
	return program, pid == os.Getpid() || slices.Contains(ownPrograms, program) || standsIn(pid)
}

// standsIn reports a process in whose place there is nothing of it any more, as it has moved.
func standsIn(pid int) bool { return isCalled(pid, resource.StandInName) }

func isCalled(pid int, name string) bool {
	stat, err := procfs.Process{PID: pid}.Stat()
	return err == nil && stat.Command == name
}

// processes lists what could be moved from here. Whether a process can be in
// every detail, only Inspect finds out.
func (a *Agent) processes(ctx context.Context) ([]migrate.Process, error) {
	pids, err := procfs.All()
	if err != nil {
		return nil, fmt.Errorf("listing processes: %w", err)
	}
	var list []migrate.Process
	for _, pid := range pids {
		if pid == 1 || OwnDaemon(pid) || isCalled(pid, resource.InitName) {
			continue
		}
		p, kernel, err := process(pid)
		if procfs.Gone(err) || kernel || dead(p.State) {
			continue
		}
		if err != nil && p.PID == 0 { // otherwise only details are missing
			return nil, fmt.Errorf("listing process %d: %w", pid, err)
		}
		if p.Migration = a.busy(pid, ""); p.Migration != "" || !isProbe(pid) {
			list = append(list, p)
		}
	}
	if err := labelWorkloads(ctx, list); err != nil {
		return nil, err
	}
	return survey.Classify(withoutHooks(list))
}

// withoutHooks leaves out the programs of hooks, and what they have started: a drain would move them.
func withoutHooks(list []migrate.Process) []migrate.Process {
	var ours []migrate.Process
	for _, p := range list {
		if hook.Is(p) {
			ours = append(ours, migrate.Tree(list, p.PID)...)
		}
	}
	return slices.DeleteFunc(list, func(p migrate.Process) bool { return slices.Contains(ours, p) })
}

// isProbe reports an empty process, in which the engine tries something out for a moment.
func isProbe(pid int) bool {
	exe, err := procfs.Process{PID: pid}.Link("exe")
	gone := errors.Is(err, os.ErrNotExist) || errors.Is(err, procfs.ErrGone) // as it soon is
	return gone || strings.HasPrefix(exe, "/memfd:"+parasite.ShellName+" ")
}

func dead(state string) bool { return state == "Z" || state == "X" }

// process is what a list shows of a process, and whether it is a kernel thread.
func process(pid int) (migrate.Process, bool, error) {
	proc := procfs.Process{PID: pid}
	status, err := proc.Status()
	if err != nil {
		return migrate.Process{}, false, err
	}
	stat, err := proc.Stat()
	if err != nil {
		return migrate.Process{}, false, err
	}
	p := migrate.Process{
		PID: pid, PPID: status.PPID, Command: status.Name, UID: int(status.UIDs[0]), State: string(status.State),
		Threads: status.Threads, ResidentBytes: status.RSSBytes, Start: stat.StartTime,
	}
	if stat.KernelThread() {
		return p, true, nil
	}
	line, err := proc.Read("cmdline")
	if err != nil {
		return p, false, err
	}
	if text := commandLine(line); text != "" {
		p.Command = text
	}
	links, err := proc.FDLinks()
	if err != nil {
		return p, false, err
	}
	for _, l := range links {
		if l.IsSocket() {
			p.Sockets++
		}
	}
	return p, false, nil
}

// maxCommandBytes is as much of a command line as anybody wants to read.
const maxCommandBytes = 256

// commandLine makes one line of text of /proc/PID/cmdline, which is whatever
// the program has left there.
func commandLine(data []byte) string {
	text := strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f || r == '\uFFFD' {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(string(data), " "))
	return migrate.Clip(strings.TrimSpace(text), maxCommandBytes)
}

// inspect is the source's half of preflight: what can be seen without touching
// the process, and if nothing stands in the way there, what the engine sees. Of c it
// takes what to look at.
func (a *Agent) inspect(ctx context.Context, c SourceConfig, migration string) (Inspection, error) {
	pid := c.PID
	free, err := a.looks.claim(ctx, pid)
	if err != nil {
		return Inspection{}, err
	}
	defer func() { free() }()
	look, ok := a.around.Glance(pid, a.busy(pid, migration))
	if !ok {
		return look, nil
	}
	id := inspectionOf(pid)
	var last json.RawMessage
	c.Migration, c.Live = id, a.live
	if !c.Checkpoint { // a copy has nobody at home
		c.Relays = a.relays
	}
	c.Save = func(plan json.RawMessage) error {
		last = plan
		return a.journal.writeInspection(id, plan)
	}
	looked, err := a.config.Source.Inspect(ctx, c)
	switch {
	case err == nil:
		return looked, a.journal.removeInspection(id)
	case last != nil: // perhaps not everything was undone
		a.undoInspection(id, last, free)
		free = func() {} // it does that when it is done
	}
	return looked, err
}

// inspectionOf names an inspection as if it were a migration.
func inspectionOf(pid int) string { return fmt.Sprintf(inspectionPattern, pid) }

const inspectionPattern = "inspection-%d"

// undoInspections undoes what is left of the inspections during which an earlier
// agent died.
func (a *Agent) undoInspections() error {
	plans, err := a.journal.readInspections()
	if err != nil {
		return err
	}
	for id, plan := range plans {
		pid := 0
		if _, err := fmt.Sscanf(id, inspectionPattern, &pid); err != nil {
			return fmt.Errorf("inspection %s in the journal: %w", id, err)
		}
		free, err := a.looks.claim(a.alive, pid)
		if err != nil {
			return err
		}
		a.undoInspection(id, plan, free)
	}
	return nil
}

// undoInspection undoes what a look at a process has left in it. If that fails it
// goes on trying when it has returned: the process may stand still until then.
// Nobody else looks at it meanwhile.
func (a *Agent) undoInspection(id string, plan json.RawMessage, free func()) {
	var m Outgoing
	try := func() error {
		ctx, cancel := context.WithTimeout(a.alive, a.timing.Undo)
		defer cancel()
		var err error
		if m == nil {
			m, err = a.config.Source.Recover(ctx, plan, func(plan json.RawMessage) error { return a.journal.writeInspection(id, plan) })
		}
		if err == nil {
			_, err = m.Resume(ctx)
		}
		if err == nil {
			err = a.journal.removeInspection(id)
		}
		if err != nil {
			a.logger.Error("failed to roll back an inspection", keyMigration, id, keyError, err)
		}
		return err
	}
	if try() == nil {
		free()
		return
	}
	a.running.Go(func() {
		defer free()
		for n := 0; ; n++ {
			select {
			case <-a.alive.Done():
				return
			case <-time.After(a.timing.pause(n)):
			}
			if try() == nil {
				return
			}
		}
	})
}

// glance is that of [Surroundings] on a real host.
func (a *Agent) glance(pid int, busy string) (look Inspection, ok bool) {
	host := a.config.Host
	block := func(code migrate.Code, hint, format string, args ...any) {
		look.Blockers = append(look.Blockers, migrate.Findingf(code, hint, format, args...))
	}
	proc := procfs.Process{PID: pid}
	status, err := proc.Status()
	switch {
	case pid < 1, errors.Is(err, procfs.ErrGone) || errors.Is(err, os.ErrNotExist):
		block(migrate.CodeNoSuchProcess, "see migratectl ps", "there is no process %d on %s", pid, host)
		return look, false
	case err != nil:
		block(migrate.CodeProcessVanished, "try again", "inspecting process %d on %s: %v", pid, host, err)
		return look, false
	case status.TGID != pid:
		block(migrate.CodeNoSuchProcess, fmt.Sprintf("use the process ID, %d", status.TGID),
			"%d is a thread of process %d on %s", pid, status.TGID, host)
		return look, false
	}
	p, kernel, err := process(pid)
	if err == nil {
		p.Host = host
		look.Tree = []migrate.Process{p}
	}
	switch {
	case pid == 1:
		block(migrate.CodeInit, "init cannot be migrated; choose one of its descendants", "process 1 is the init process of %s", host)
	case kernel:
		block(migrate.CodeKernelThread, "choose a user-space process", "process %d (%s) is a kernel thread", pid, status.Name)
	case dead(string(status.State)):
		block(migrate.CodeZombie, fmt.Sprintf("it is a zombie that its parent, process %d, has not reaped; choose a running process", status.PPID),
			"process %d (%s) has exited", pid, status.Name)
	}
	if len(look.Blockers) > 0 {
		return look, false
	}
	if standsIn(pid) {
		block(migrate.CodeOwnDaemon, "specify the process's current host with --from", "process %d has already moved from %s; this PID is a proxy for its parent and standard streams", pid, host)
	} else if program, own := ownDaemon(pid); own {
		block(migrate.CodeOwnDaemon, "start a separate daemon on the other host instead", "process %d (%s) is a Pagurus daemon", pid, program)
	}
	if busy != "" {
		look.Blockers = append(look.Blockers, migrate.Busy(busy, host, pid))
	} else if status.TracerPID != 0 {
		block(migrate.CodeTraced, "detach the debugger", "process %d (%s) is traced by process %d", pid, status.Name, status.TracerPID)
	}
	return look, len(look.Blockers) == 0
}

// looks makes sure that only one order at a time has its hands on a process.
type looks struct {
	mu   sync.Mutex
	held map[int]chan struct{} // by PID; closed when it is free again
}

func newLooks() *looks { return &looks{held: map[int]chan struct{}{}} }

// under reports whether somebody has his hands on a process.
func (l *looks) under(pid int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held[pid] != nil
}

// claim waits for a process to be free and takes it.
func (l *looks) claim(ctx context.Context, pid int) (free func(), err error) {
	for {
		l.mu.Lock()
		busy, ok := l.held[pid]
		if !ok {
			mine := make(chan struct{})
			l.held[pid] = mine
			l.mu.Unlock()
			return func() {
				l.mu.Lock()
				defer l.mu.Unlock()
				delete(l.held, pid)
				close(mine)
			}, nil
		}
		l.mu.Unlock()
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
