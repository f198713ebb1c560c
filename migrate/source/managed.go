package source

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// Managed describes the container or systemd unit whose processes a [Host] migrates. The calling process must
// be in the workload's network and IPC namespaces, and see its mounts with the host's /proc and /sys.
type Managed struct {
	Workload image.Workload
	// Upper leads to the upper directory of the root file system, if that is an overlay.
	Upper string
	// Partial has the layers of which only some entries are copied, with the names of those.
	Partial map[string][]string
	// Streams are the device and inode numbers of the standard streams that the manager provides.
	Streams [][2]uint64
	// CompanionStreams are those of Workload.With, by PID.
	CompanionStreams map[int][][2]uint64
	// Provided are the device and inode numbers of the files that Workload.Provided names.
	Provided map[[2]uint64]string
	// Reconnects are TCP ports and socket paths of local servers. Connections to them are closed without consent.
	Reconnects []string
	// Capture returns Workload.State for the final image. It is called in the freeze, if the inventory has a State.
	Capture func(context.Context) ([]byte, error)
	// Retire has the manager kill and remove the frozen workload.
	Retire func(context.Context) error
	// KeepInit leaves an empty process in place of a container's init, so that the container keeps running. Retire is then not called.
	KeepInit bool
	// Group is nil for a workload that migrates alone. Otherwise, Meet waits for the others, and reports whether one has asked for another attempt.
	Group *Group
	Meet  func(context.Context, Meeting) (retry bool, err error)

	// The remaining functions are called only if the workload has a Network.

	// Translate returns the host's NAT entries for the connections.
	Translate func(ctx context.Context, flows []forward.Flow) ([]image.Tracked, error)
	// TranslateUDP returns the entries of the datagrams that clients send to it. It may be nil.
	TranslateUDP func(context.Context) ([]image.Tracked, error)
	// Divert takes the held packets that must reach the destination through its NAT, and returns the others. It may be nil.
	Divert func(ctx context.Context, packets []byte) ([]byte, error)
	// Prepared is called with the addresses of a destination that is prepared.
	Prepared func(ctx context.Context, there []netip.Addr) error
	// Depart cuts the workload off the network once it runs at the destination. It may be called repeatedly.
	Depart func(context.Context) error
}

// Wait returns when the background work of finished migrations has ended by itself.
func (h *Host) Wait() { h.background.Wait() }

// A managedTree is a container or unit.
type managedTree struct {
	plainTree
	*Managed
}

func (m managedTree) prepareDump() error {
	w := m.Managed
	m.joinGroup()
	m.dump.Console, m.dump.Reconnects, m.dump.OwnNetwork = w.Workload.Console, w.Reconnects, w.Workload.Has("net")
	ns.NoteManaged(m.dump, m.config.PID, w.Workload.Container())
	m.dump.Namespace.User = w.Workload.Has("user")
	if w.Workload.Unit() {
		m.dump.Manager = 1
	}
	files := stdio.Inherited{Streams: make(map[kind.FileID]int), Provided: make(map[kind.FileID]string)}
	noteStreams := func(of int, ids [][2]uint64) {
		for _, id := range ids {
			files.Streams[kind.FileID{Device: id[0], Inode: id[1]}] = of
		}
	}
	noteStreams(0, w.Streams)
	for _, c := range w.Workload.With {
		noteStreams(c.PID, w.CompanionStreams[c.PID])
		ns.NoteCompanion(m.dump, c.PID, c.Manager != "")
	}
	for id, name := range w.Provided {
		files.Provided[kind.FileID{Device: id[0], Inode: id[1]}] = name
	}
	stdio.ExpectInherited(m.dump, files)
	if len(w.Workload.Borrowed) == 0 {
		return nil
	}
	borrowed, err := mirror.NewLayers(w.Workload.Borrowed, m.config.Options.CarryDirectories)
	m.dump.Borrowed = borrowed.Contains
	return err
}

// companions returns the further roots that have a manager, or those that have none.
func (m managedTree) companions(managed bool) (pids []int) {
	for _, c := range m.Workload.With {
		if (c.Manager != "") == managed {
			pids = append(pids, c.PID)
		}
	}
	return pids
}

func (m managedTree) plainRoots() []int { return m.companions(false) }

// outsiders returns the processes that have stayed in the cgroups of the workload's members.
func (m managedTree) outsiders() (all []int, err error) {
	all, err = m.tree.group.Parent().Processes()
	for _, g := range m.tree.group.More {
		if err == nil && slices.ContainsFunc(m.companions(true), func(pid int) bool {
			now, err := freezer.Of(m.host.config.CgroupRoot, pid)
			return err == nil && now == g // completeImage reports one that has exited
		}) {
			var others []int
			others, err = g.Parent().Processes()
			all = append(all, others...)
		}
	}
	return all, err
}

// orphans returns the processes of a unit that systemd has adopted, such as the further daemons of an init script.
func (m managedTree) orphans() ([]int, error) {
	if !m.Workload.Unit() {
		return nil, nil
	}
	all, err := m.outsiders()
	return slices.DeleteFunc(all, func(pid int) bool {
		stat, err := procfs.Process{PID: pid}.Stat()
		return err != nil || stat.PPID != 1 // checkOutsiders reports it, unless it descends from one of the others
	}), err
}

// checkOutsiders looks for processes of the workload that do not descend from its main process. They
// remain in the manager's cgroup when the tree enters the migration's. Health checks are such processes,
// so they get time to finish.
func (m managedTree) checkOutsiders(ctx context.Context, timeout time.Duration) error {
	for deadline := time.Now().Add(timeout); ; {
		others, err := m.outsiders()
		if err != nil || len(others) == 0 {
			return err
		}
		if time.Now().Before(deadline) && ctx.Err() == nil {
			<-time.After(10 * time.Millisecond)
			continue
		}
		stat, _ := procfs.Process{PID: others[0]}.Stat() // it may have exited
		if timeout == 0 && !m.dump.Last {
			return fmt.Errorf("%w: process %d (%s) has entered %s", kind.ErrTryAgain, others[0], stat.Command, m.Workload.Name)
		}
		hint := "end that process, such as an exec session, and try again"
		if m.Workload.Unit() {
			hint = fmt.Sprintf("end that process, or migrate it too with --with %d", others[0])
		}
		m.dump.Block(migrate.CodeWorkload, hint,
			"process %d (%s) runs in %s but does not descend from its main process", others[0], stat.Command, m.Workload.Name)
		return m.blocked()
	}
}

// outsiderTimeout is how long checkOutsiders waits while the tree runs.
const outsiderTimeout = 3 * time.Second

func (m managedTree) completeInventory(ctx context.Context, inventory *image.Image) (err error) {
	w := m.Workload
	if w.Outline, err = m.outlineLayers(ctx); err != nil {
		m.dump.Block(migrate.CodeWorkload, "keep such files in a volume", "%v", err)
	}
	inventory.Workload = &w
	return nil
}

func (m managedTree) completeImage(ctx context.Context) (err error) {
	w := &m.Workload
	m.image.Workload = &image.Workload{Manager: w.Manager, Name: w.Name, Namespaces: w.Namespaces, Layers: w.Layers, Carried: w.Carried, Network: w.Network, Provided: w.Provided}
	for _, pid := range append(m.companions(true), m.config.PID) {
		if kind.MemberOf(m.image, pid) == nil {
			return fmt.Errorf("%w: process %d, the main process of a unit, has exited", ErrProcess, pid)
		}
	}
	if w.State != nil {
		m.image.Workload.State, err = m.Capture(ctx)
	}
	return errors.Join(err, m.blocked())
}

// retire has the manager kill the frozen copy, so that it does not restart it. It returns once the roots are dying:
// the manager cannot finish before the tracers have let go.
func (m managedTree) retire(ctx context.Context) error {
	if len(m.processes) == 0 {
		return nil
	}
	if m.dump != nil {
		if err := task.EndProbes(m.dump); err != nil {
			return err
		}
	}
	if m.KeepInit {
		return nil
	}
	done := make(chan error, 1)
	go func() { done <- m.Retire(context.WithoutCancel(ctx)) }()
	roots := m.companions(true)
	alive := func(p *tracee.Process) bool {
		return (p == m.processes[0] || slices.Contains(roots, p.PID)) && !p.Ending()
	}
	for slices.ContainsFunc(m.processes, alive) {
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return fmt.Errorf("waiting for %s to stop %s: %w", m.Workload.Manager, m.Workload.Name, context.Cause(ctx))
		case <-time.After(2 * time.Millisecond):
		}
	}
	return nil
}

func (a *attempt) isContainer() bool {
	return a.host.config.Managed != nil && a.host.config.Managed.Workload.Container()
}
