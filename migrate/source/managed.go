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
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/migrate/wire"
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

// manage prepares the dump for a workload, if the host has one.
func (m *Migration) manage() error {
	w := m.host.config.Managed
	if m.dump.Root = m.config.PID; w == nil {
		return nil
	}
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

// managedRoots returns the main processes of the workload's members.
func (a *attempt) managedRoots() []int {
	pids := []int{a.config.PID}
	for _, c := range a.workload().With {
		if c.Manager != "" {
			pids = append(pids, c.PID)
		}
	}
	return pids
}

// outsiders returns the processes that have stayed in the cgroups of the workload's members.
func (t *processTree) outsiders() (all []int, err error) {
	all, err = t.group.Parent().Processes()
	for _, g := range t.group.More {
		if err == nil && slices.ContainsFunc(t.managedRoots()[1:], func(pid int) bool {
			now, err := freezer.Of(t.host.config.CgroupRoot, pid)
			return err == nil && now == g // finishWorkload reports one that has exited
		}) {
			var others []int
			others, err = g.Parent().Processes()
			all = append(all, others...)
		}
	}
	return all, err
}

// unitOrphans returns the processes of a unit that systemd has adopted, such as the further daemons of an init script.
func (t *processTree) unitOrphans() ([]int, error) {
	if !t.workload().Unit() {
		return nil, nil
	}
	all, err := t.outsiders()
	return slices.DeleteFunc(all, func(pid int) bool {
		stat, err := procfs.Process{PID: pid}.Stat()
		return err != nil || stat.PPID != 1 // checkOutsiders reports it, unless it descends from one of the others
	}), err
}

// workload returns nil for a plain process tree.
func (a *attempt) workload() *image.Workload {
	if w := a.host.config.Managed; w != nil {
		return &w.Workload
	}
	return nil
}

// ownNetwork reports a workload with an address in a network namespace of its own.
func (a *attempt) ownNetwork() bool { return a.workload() != nil && a.workload().Network != nil }

// checkOutsiders looks for processes of the workload that do not descend from its main process. They
// remain in the manager's cgroup when the tree enters the migration's. Health checks are such processes,
// so they get time to finish.
func (m *Migration) checkOutsiders(ctx context.Context, timeout time.Duration) error {
	if m.workload() == nil {
		return nil
	}
	for deadline := time.Now().Add(timeout); ; {
		others, err := m.tree.outsiders()
		if err != nil || len(others) == 0 {
			return err
		}
		if time.Now().Before(deadline) && ctx.Err() == nil {
			<-time.After(10 * time.Millisecond)
			continue
		}
		stat, _ := procfs.Process{PID: others[0]}.Stat() // it may have exited
		if timeout == 0 && !m.dump.Last {
			return fmt.Errorf("%w: process %d (%s) has entered %s", kind.ErrTryAgain, others[0], stat.Command, m.workload().Name)
		}
		hint := "end that process, such as an exec session, and try again"
		if m.workload().Unit() {
			hint = fmt.Sprintf("end that process, or migrate it too with --with %d", others[0])
		}
		m.dump.Block(migrate.CodeWorkload, hint,
			"process %d (%s) runs in %s but does not descend from its main process", others[0], stat.Command, m.workload().Name)
		return m.blocked()
	}
}

// outsiderTimeout is how long checkOutsiders waits while the tree runs.
const outsiderTimeout = 3 * time.Second

// describeWorkload completes an inventory.
func (m *Migration) describeWorkload(ctx context.Context, inventory *image.Image) (err error) {
	if m.workload() == nil {
		return nil
	}
	w := *m.workload()
	if w.Outline, err = m.outlineLayers(ctx); err != nil {
		m.dump.Block(migrate.CodeWorkload, "keep such files in a volume", "%v", err)
	}
	inventory.Workload = &w
	return m.translate(ctx, inventory, nil)
}

// finishWorkload completes the final image.
func (m *Migration) finishWorkload(ctx context.Context) error {
	w := m.workload()
	if w == nil {
		return nil
	}
	m.image.Workload = &image.Workload{Manager: w.Manager, Name: w.Name, Namespaces: w.Namespaces, Layers: w.Layers, Carried: w.Carried, Network: w.Network, Provided: w.Provided}
	for _, pid := range m.managedRoots() {
		if kind.MemberOf(m.image, pid) == nil {
			return fmt.Errorf("%w: process %d, the main process of a unit, has exited", ErrProcess, pid)
		}
	}
	if w.State != nil {
		var err error
		if m.image.Workload.State, err = m.host.config.Managed.Capture(ctx); err != nil {
			return err
		}
	}
	queued := m.network.Queued()
	for _, s := range m.image.Orphans {
		queued = append(slices.Clip(queued), hostnet.FlowOf(s))
	}
	return errors.Join(m.translate(ctx, m.image, queued), m.blocked())
}

// translate adds the host's NAT entries to the workload of an image. A connection without one cannot follow.
func (m *Migration) translate(ctx context.Context, img *image.Image, others []forward.Flow) (err error) {
	if !m.ownNetwork() {
		return nil
	}
	n, w := *img.Workload.Network, m.host.config.Managed
	direct := func(f forward.Flow) bool { return n.IsDirect(f.Local.Addr()) }
	connected := slices.DeleteFunc(hostnet.Connected(img), direct)
	if flows := hostnet.External(slices.DeleteFunc(slices.Concat(connected, others), direct)); len(flows) > 0 {
		if n.NAT, err = w.Translate(ctx, flows); err != nil {
			return err
		}
	}
	if w.TranslateUDP != nil && slices.ContainsFunc(img.Files, func(f image.File) bool { return f.UDP != nil }) {
		entries, err := w.TranslateUDP(ctx)
		if err != nil {
			return err
		}
		n.NAT = append(n.NAT, entries...)
	}
	img.Workload.Network = &n
	translated := make(map[forward.Flow]bool)
	for _, e := range n.NAT {
		if !e.UDP {
			translated[forward.Flow{Local: e.Local, Remote: e.Remote}] = true
		}
	}
	for _, f := range hostnet.External(connected) {
		if !translated[f] {
			m.dump.Degrade(m.config.Options.DropConnections || m.dump.Consent.Has(migrate.CodeOutsideEnd), migrate.CodeOutsideEnd, "close the connection, or give it up with --drop-connections",
				"the TCP connection between %v and %v stays within this host or its bridge, and would break", f.Local, f.Remote)
		}
	}
	return nil
}

// planForward notes how packets will reach a destination with these addresses.
func (m *Migration) planForward(ctx context.Context, there []netip.Addr) error {
	if m.ownNetwork() {
		return m.host.config.Managed.Prepared(ctx, there)
	}
	return m.network.PlanForward(there)
}

// forwardHeld sends the held packets after the tree. It may be repeated.
func (m *Migration) forwardHeld(ctx context.Context) error {
	if !m.ownNetwork() {
		m.network.ForwardHeld()
	} else if err := m.depart(ctx); err != nil {
		return fmt.Errorf("disconnecting the container: %w", err)
	}
	return nil
}

// depart disconnects a container and sends its held packets on the page stream. It may be repeated.
func (m *Migration) depart(ctx context.Context) error {
	if err := m.host.config.Managed.Depart(ctx); err != nil {
		return err
	}
	packets := m.network.ExportHeld()
	if divert := m.host.config.Managed.Divert; divert != nil && len(packets) > 0 {
		packets, _ = divert(ctx, packets) // lost packets are no reason to keep the old copy
	}
	if len(packets) > 0 {
		_ = m.stream.sender.Message(ctx, wire.KindPackets, packets) // or TCP retransmits them
	}
	return nil
}

// retire has the manager kill the frozen copy, so that it does not restart it. It returns once the roots are dying:
// the manager cannot finish before the tracers have let go.
func (m *Migration) retire(ctx context.Context) error {
	if m.workload() == nil || len(m.processes) == 0 {
		return nil
	}
	if m.dump != nil {
		if err := task.EndProbes(m.dump); err != nil {
			return err
		}
	}
	if m.host.config.Managed.KeepInit {
		return nil
	}
	done := make(chan error, 1)
	go func() { done <- m.host.config.Managed.Retire(context.WithoutCancel(ctx)) }()
	roots := m.managedRoots()
	alive := func(p *tracee.Process) bool {
		return (p == m.processes[0] || slices.Contains(roots, p.PID)) && !p.Ending()
	}
	for slices.ContainsFunc(m.processes, alive) {
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return fmt.Errorf("waiting for %s to stop %s: %w", m.workload().Manager, m.workload().Name, context.Cause(ctx))
		case <-time.After(2 * time.Millisecond):
		}
	}
	return nil
}

// reapOrder puts a container's init last. It cannot exit while a tracer holds another process of its namespace.
func (a *attempt) reapOrder() []*tracee.Process {
	order := slices.Clone(a.processes)
	if a.workload().Container() {
		slices.Reverse(order)
	}
	return order
}

// CheckAddressesFree reports the sockets of this host at service addresses that would migrate with a container.
func CheckAddressesFree(along []netip.Prefix) []migrate.Finding {
	return (&Group{}).CheckAddressesFree(along)
}

// CheckAddressesFree does the same, apart from the sockets of the containers in Inits.
func (g *Group) CheckAddressesFree(along []netip.Prefix) []migrate.Finding {
	d := kind.NewTreeDump(image.Host{}, kind.Readers{}, nil)
	d.Group = g.processes
	if err := netsock.CheckAddressesAlong(d, along, nil); err != nil {
		d.Block(migrate.CodeAddressInUse, "try again", "%v", err)
	}
	return d.Blockers
}
