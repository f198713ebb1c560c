package target

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/mirror"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/sharedfs"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
	"github.com/pagurus-project/pagurus/parasite"
)

// Managed describes a container or unit that its manager has started from [parasite.Placeholder]. The calling
// process must be in the workload's network and IPC namespaces, and see its mounts with the host's /proc and /sys.
//
// The placeholder of a container becomes the root of the skeleton. That of a unit only holds the
// namespaces, which the skeleton joins; the caller kills it after Reserve.
//
// The workload's layers are overwritten before the commit. The caller must have made sure that the manager created them for this start.
type Managed struct {
	Placeholder int
	// Fresh are the carried directories that were created for this migration, whose content may be replaced.
	Fresh []string
	// Partial has the layers of which only some entries may be written, with the names of those.
	Partial map[string][]string
	// Addresses are the new addresses of the containers. The inventory must have them already.
	Addresses image.Readdressing
	// Adjust may change the addresses and conntrack entries of the final image. It returns where the source
	// reaches this host. It is nil for a workload without a Network, as is Packets.
	Adjust func(context.Context, *image.Image) ([]netip.Addr, error)
	// Packets delivers the packets that the source has held.
	Packets func([]byte)
	// Companions are the placeholders of the units in Workload.With, by the PID of their main processes.
	Companions map[int]int
	// State receives Workload.State of the final image, if it has one. The plan is saved afterwards.
	State func(context.Context, []byte) error
	// Pager passes a request on to [Host.ServePager] of a process that outlives the caller. Only post-copy needs it.
	Pager func(context.Context, PagerRequest) error
	// Exchange offers descriptors to the other containers of a group, and returns duplicates of the wanted ones once they
	// are offered. The descriptor -1 is only a signal. It is nil for a lone container.
	Exchange func(ctx context.Context, give map[string]int, want []string) ([]int, error)
}

// managed is the state of a reservation for a workload. It is empty for a plain tree.
type managed struct {
	Managed
	workload  *image.Workload // of the inventory
	group     freezer.Set
	groups    map[int]freezer.Group // of the companions, by PID
	streams   map[int][]int         // the placeholders' standard streams, by image.File.Of
	provided  map[string]int        // their other descriptors, as in kind.Check
	layers    *mirror.LegacyReceiver
	filters   [][]byte // seccomp filters that the skeleton was born with
	reachable []netip.Addr
}

// CheckMachine is the part of Check that does not depend on a workload's files and network, which do not exist yet.
func (h *Host) CheckMachine(ctx context.Context, inventory *image.Image, o migrate.Options) (blockers, warnings []migrate.Finding) {
	c := h.newCheck(ctx, inventory, o, nil)
	task.CheckHost(c)
	mm.CheckMemory(c)
	if checkPostCopy(c, o); !inventory.Workload.Container() {
		checkUnitPIDs(c)
		checkUserfaultfdDevice(c, o)
	}
	return c.Blockers, c.Warnings
}

// CheckUnitData reports conflicts between the directories of a unit and what this host has there. It
// needs no placeholder, because those are paths of the host. records is the unit's directory, as in [Host.Keep].
func (h *Host) CheckUnitData(ctx context.Context, inventory *image.Image, o migrate.Options, records string) (blockers []migrate.Finding) {
	own := *inventory
	own.Trees = slices.DeleteFunc(slices.Clone(own.Trees), func(t image.Tree) bool { return !slices.Contains(own.Workload.Carried, t.Path) })
	c := h.newCheck(ctx, &own, o, nil)
	c.Storage = kind.Storage{Directories: own.Workload.Carried, Stale: stale.In(records).Index(), Proofs: new(sharedfs.Proofs), SetAside: asideID(o, "")}
	c.Storage.Stale.Fresh = isRecreated
	file.CheckTrees(c)
	return c.Blockers
}

// Wait returns when the source has hung up and the background work of the migration has ended.
func (s *Shell) Wait() {
	s.signals.Wait()
	s.host.background.Wait()
}

// newManaged inspects the placeholder and applies the outline of the layers.
func (h *Host) newManaged(c *Config) (*managed, error) {
	w := c.Inventory.Workload
	if c.Managed == nil && w == nil {
		return &managed{}, nil
	}
	if c.Managed == nil || w == nil {
		return nil, errors.New("a container or unit needs both its description and its placeholder")
	}
	whole := slices.Clone(w.Layers) // an outline would delete the other entries of a partial layer
	for i, root := range whole {
		if c.Managed.Partial[root] != nil {
			whole[i] = ""
		}
	}
	m := &managed{
		Managed: *c.Managed, workload: w, layers: mirror.NewLegacyReceiver(whole),
		groups: make(map[int]freezer.Group), streams: make(map[int][]int), provided: make(map[string]int),
	}
	root, err := freezer.Mount()
	if err == nil {
		m.group.Group, err = freezer.Of(root, m.Placeholder)
	}
	if err == nil && w.Unit() {
		err = errors.Join(m.findCompanions(root, h.groups.Child(c.Migration)), m.takeProvided())
	}
	if err == nil && len(w.Outline) > 0 {
		err = m.layers.Apply(w.Outline)
	}
	if err != nil {
		return nil, errors.Join(err, m.close())
	}
	return m, nil
}

// takeProvided duplicates the descriptors that socket units have passed to the placeholders.
func (m *managed) takeProvided() error {
	for _, pid := range append(slices.Collect(maps.Values(m.Companions)), m.Placeholder) {
		fds, err := procfs.Process{PID: pid}.FDs()
		if err != nil {
			return err
		}
		for _, theirs := range slices.DeleteFunc(fds, func(fd int) bool { return fd <= unix.Stderr }) {
			fd, err := kind.Duplicate(pid, theirs)
			if err != nil {
				return err
			}
			name, err := systemd.NameOf(fd)
			if _, twice := m.provided[name]; err != nil || twice || name == "" {
				if err := errors.Join(err, unix.Close(fd)); err != nil {
					return err
				}
				continue
			}
			m.provided[name] = fd
		}
	}
	return nil
}

// takeStreams duplicates the standard streams of a placeholder. of is as in image.File.
func (m *managed) takeStreams(placeholder, of int) error {
	for stream := range image.StreamNames {
		fd, err := kind.Duplicate(placeholder, stream)
		if err != nil {
			return err
		}
		m.streams[of] = append(m.streams[of], fd)
	}
	return nil
}

// disposable reports paths in directories that were created for this migration. It is nil for a plain tree.
func (m *managed) disposable() (func(path string) bool, error) {
	w := m.workload
	if w == nil {
		return nil, nil
	}
	fresh, err := mirror.NewLayers(slices.Concat(w.Layers, w.Borrowed, m.Fresh), nil)
	return func(path string) bool { return fresh.Contains(path) || w.Unit() && isRecreated(path) }, err
}

// isRecreated reports Python's cache, which any start of an application leaves beside its code, and
// the device nodes that the agent creates for a unit.
func isRecreated(path string) bool {
	return fhs.IsChrootDevice(path) || filepath.Base(path) == "__pycache__" || filepath.Base(filepath.Dir(path)) == "__pycache__" && filepath.Ext(path) == ".pyc"
}

// manage points a new reservation at the workload's cgroup and namespaces.
func (s *Shell) manage(m *managed) {
	if s.managed = *m; m.workload == nil {
		return
	}
	s.group, s.plan.Group, s.plan.MoreGroups, s.plan.Member = m.group, m.group.Dir(), m.group.Dirs()[1:], s.PID()
	s.plan.Several = len(m.workload.With) > 0
	if s.config.Inventory.Workload.Container() {
		s.plan.Init = m.Placeholder
	}
	s.files.seen.Namespace = s.namespace()
}

// kill kills the skeleton. Unlike [reservation.kill], it leaves the cgroup of a workload to its manager. Removing
// it would cancel the kernel's pending notification that it is empty, and systemd would wait for TimeoutStopSec=.
func (s *Shell) kill(ctx context.Context) error {
	s.disownMutexes()
	if s.plan.Member == 0 {
		return s.reservation.kill(ctx)
	}
	err := s.group.Kill()
	if err == nil {
		err = s.group.AwaitEmpty(ctx)
	}
	if err == nil {
		err = s.group.Thaw()
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) && !errors.Is(err, unix.ENODEV) { // the manager may have removed it
		return err
	}
	s.awaitForgotten(ctx, s.plan.PIDs)
	return nil
}

// namespace tells kinds where the skeleton is.
func (r *reservation) namespace() kind.Namespace {
	user := r.config.Inventory != nil && r.config.Inventory.Workload.Has("user")
	return kind.Namespace{Init: r.plan.Init, Member: r.plan.Member, User: user, Several: r.plan.Several}
}

// seed gives a container's init the placeholder's PID.
func (n *privateIDs) seed(m *managed) {
	if m.workload != nil {
		n.host[1], n.own[m.Placeholder] = m.Placeholder, 1
	}
}

// makeRoot creates the first process of a workload's skeleton.
func (b *builder) makeRoot(ctx context.Context, state *image.ProcessState) (*process, error) {
	if err := b.managed.takeStreams(b.managed.Placeholder, 0); err != nil {
		return nil, err
	}
	if b.config.Inventory.Workload.Container() {
		return b.takeOver(ctx, state)
	}
	first, err := b.launch(ctx)
	if err != nil {
		return nil, err
	}
	return b.makeBeside(ctx, first, state, b.managed.Placeholder, b.group.Group, b.namespace().User)
}

// makeBeside has a launched process create a root in the namespaces of another process, and then kills it.
func (b *builder) makeBeside(ctx context.Context, first *parasite.Process, state *image.ProcessState, model int, group freezer.Group, users bool) (made *process, err error) {
	if err = joinNamespaces(ctx, first, model, unix.CLONE_NEWNS|unix.CLONE_NEWUTS|unix.CLONE_NEWCGROUP); err == nil {
		made, err = (&process{Process: first}).cloneEmpty(ctx, parasite.CloneArgs{TID: state.PID, ExitSignal: unix.SIGCHLD})
	}
	if err = errors.Join(err, first.Kill()); err != nil { // systemd adopts the orphan
		return nil, err
	}
	if err := enterGroup(group, state.PID); err != nil || !users {
		return made, err
	}
	return made, b.enterUserNamespace(ctx, made.Process, model)
}

// takeOver seizes a container's placeholder and moves it into a time namespace, which needs a single thread.
func (b *builder) takeOver(ctx context.Context, state *image.ProcessState) (*process, error) {
	if state.PID != b.managed.Placeholder {
		return nil, errors.New("the first process is not the container's init")
	}
	p, err := b.tracer.TakeOver(ctx, state.PID)
	if err != nil {
		return nil, err
	}
	p.SetInner(b.ids.ownOf)
	if err := errors.Join(task.IgnoreChildren(ctx, p), setClocks(ctx, p, b.clocks())); err != nil {
		return nil, err
	}
	batch := p.First().Batch(ctx)
	batch.Call(kind.SysOpen, batch.String("/proc/self/ns/time_for_children"), unix.O_RDONLY) // becomes 0
	batch.Call(unix.SYS_SETNS, 0, unix.CLONE_NEWTIME)
	batch.Call(unix.SYS_CLOSE, 0)
	if err := batch.RunAll(ctx); err != nil {
		return nil, fmt.Errorf("entering the time namespace: %w", err)
	}
	stat, err := procfs.Process{PID: state.PID}.Stat()
	if err != nil {
		return nil, err
	}
	made := &process{Process: p, session: stat.SID}
	if console := b.managed.workload.Console; console != 0 {
		if stat.TTY == 0 {
			return nil, errors.New("the destination's runtime has not given the container a terminal")
		}
		if made.tty, err = console, b.terminals.Adopt(console, b.managed.streams[0][unix.Stdin]); err != nil {
			return nil, err
		}
	}
	b.managed.filters, err = filtersOf(p)
	return made, err
}

// joinNamespaces moves a single-threaded process without descriptors into namespaces of another process.
func joinNamespaces(ctx context.Context, p *parasite.Process, model int, flags uintptr) error {
	batch := p.First().Batch(ctx)
	batch.Call(unix.SYS_PIDFD_OPEN, uintptr(model), 0) // becomes 0
	batch.Call(unix.SYS_SETNS, 0, flags)
	batch.Call(unix.SYS_CLOSE, 0)
	if err := batch.RunAll(ctx); err != nil {
		return fmt.Errorf("joining the unit's namespaces: %w", err)
	}
	return nil
}

// enterUserNamespace is for PrivateUsers=. Supplementary groups are set first, because the namespace forbids that.
func (b *builder) enterUserNamespace(ctx context.Context, p *parasite.Process, model int) error {
	groups := kind.MemberOf(b.config.Inventory, p.PID()).Threads[0].Credentials.Groups
	encoded, err := binary.Append(nil, binary.NativeEndian, groups)
	if err != nil {
		return err
	}
	batch := p.First().Batch(ctx)
	batch.Call(unix.SYS_SETGROUPS, uintptr(len(groups)), batch.Bytes(encoded))
	if err := batch.RunAll(ctx); err != nil {
		return fmt.Errorf("setting supplementary groups: %w", err)
	}
	p.DropSetTID()
	return joinNamespaces(ctx, p, model, unix.CLONE_NEWUSER)
}

// filtersOf returns the seccomp programs of a process in the image's encoding.
func filtersOf(p *parasite.Process) (all [][]byte, err error) {
	status, err := procfs.Process{PID: p.PID()}.Status()
	for err == nil && status.Seccomp == unix.SECCOMP_MODE_FILTER {
		var program []unix.SockFilter
		var encoded []byte
		if program, _, err = p.First().SeccompFilter(len(all)); errors.Is(err, parasite.ErrNoFilter) {
			return all, nil
		}
		if err == nil {
			encoded, err = binary.Append(nil, binary.LittleEndian, program)
		}
		all = append(all, encoded)
	}
	return all, err
}

// adjust adapts the final image to the workload on this host.
func (m *managed) adjust(ctx context.Context, img *image.Image) (err error) {
	if (m.workload == nil) != (img.Workload == nil) {
		return errors.New("the final image and the inventory disagree about the workload")
	}
	if m.workload == nil {
		return nil
	}
	if !slices.Equal(img.Workload.Layers, m.workload.Layers) || !slices.Equal(img.Workload.Carried, m.workload.Carried) {
		return errors.New("the mounts of the workload, or the size of a tmpfs, have changed since preflight; try again")
	}
	// The runtime has installed its filter already. If it differs from the source's, both apply.
	for i := range img.Processes {
		for j := range img.Processes[i].Threads {
			t := &img.Processes[i].Threads[j]
			if n := len(m.filters); len(t.Filters) >= n && slices.EqualFunc(t.Filters[:n], m.filters, sameRules) {
				t.Filters = t.Filters[n:]
			}
		}
	}
	if img.Workload.State != nil && m.State != nil {
		if err := m.State(ctx, img.Workload.State); err != nil {
			return err
		}
	}
	if m.Adjust != nil {
		m.reachable, err = m.Adjust(ctx, img)
	}
	return err
}

// sameRules compares two seccomp programs apart from their order and jumps. runc orders the
// architectures of one profile at random, so an exact comparison would add a filter with each migration.
func sameRules(f image.Filter, program []byte) bool {
	rules := func(program []byte) (all []uint64) {
		for ; len(program) >= unix.SizeofSockFilter; program = program[unix.SizeofSockFilter:] {
			if code := binary.LittleEndian.Uint16(program); code != unix.BPF_JMP|unix.BPF_JA {
				all = append(all, uint64(code)<<32|uint64(binary.LittleEndian.Uint32(program[4:])))
			}
		}
		slices.Sort(all)
		return all
	}
	return bytes.Equal(f.Program, program) || slices.Equal(rules(f.Program), rules(program))
}

// applyLayer carries out the second release's message about the workload's layers.
func (m *managed) applyLayer(payload []byte) error {
	if m.workload == nil {
		return errUnrequested
	}
	return m.layers.Apply(payload)
}

// close closes the agent's copies of the managers' descriptors.
func (m *managed) close() (err error) {
	for _, fd := range slices.AppendSeq(slices.Concat(slices.Collect(maps.Values(m.streams))...), maps.Values(m.provided)) {
		err = errors.Join(err, os.NewSyscallError("close", unix.Close(fd)))
	}
	clear(m.streams)
	clear(m.provided)
	return err
}
