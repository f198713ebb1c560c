package target

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// build makes the shell into the process, up to the point where it stands
// frozen in its control group and nothing of ours holds it any more:
//
//  1. every kind of resource is restored (package lifecycle);
//  2. our memory is taken out, and threads get their registers;
//  3. the group is frozen, and they are let go, into the freezer.
func (s *Shell) build(ctx context.Context, m *image.Image) error {
	if err := s.agrees(ctx, m); err != nil {
		return err
	}
	if err := s.files.placeFiles(m); err != nil {
		return err
	}
	if err := s.files.checkFiles(ctx, m.Files, true); err != nil {
		return err
	}
	if err := file.ContinueLogs(m, s.files.storage.Appends); err != nil {
		return err
	}
	if err := s.checkState(ctx, m); err != nil {
		return err
	}
	finished, err := s.retireChanged(ctx, m)
	if err != nil {
		return err
	}
	for i, p := range s.builder.processes {
		if err := p.setThreads(ctx, m.Processes[i].ThreadIDs()); err != nil {
			return err
		}
	}
	for i, o := range s.files.objects {
		if err := file.FinishObject(o, &m.Objects[i], s.rights); err != nil {
			return err
		}
	}
	s.early.Protected = make(map[int][]image.Mapping, len(s.builder.processes))
	for _, p := range s.builder.processes {
		s.early.Protected[p.PID()] = p.protected
	}
	s.plan.PIDs = append(s.plan.PIDs, m.Gone()...)
	s.awaitForgotten(ctx, m.Gone()) // they may have had shells
	if err := s.claimIPC(m); err != nil {
		return err
	}
	r := lifecycle.NewRestore(m, lifecycle.RestoreOptions{
		Names: s.arrival.Names, Prestaged: &s.early, Terminals: s.builder.terminals, Namespace: s.namespace(),
		Objects: s.files.objects, Seen: s.files.seen, Stage: s.files.stage, Namer: s.files.namer(), NoteQueue: s.noteQueue,
		Entrance: s.config.Entrance, Rights: s.rights, Consent: s.config.Options.Consent(), Threads: s.host.threads,
		AwaitMemory: func() error { return s.completeMemory(ctx, m) },
	})
	if err := awaitClocks(ctx, r, s.builder.processes[0].PID()); err != nil { // all share a time namespace
		return err
	}
	stdio.UseInherited(r, s.managed.streams)
	r.Provided, r.Exchange = s.managed.provided, s.managed.Exchange
	shells := s.builder.shells()
	if err := errors.Join(lifecycle.Complete(ctx, r, shells, finished), r.Close()); err != nil {
		s.plan.IPC = ipc.Made(r) // what was in the way is somebody else's
		return errors.Join(err, s.save())
	}
	if err := errors.Join(s.rekeyDatabases(m), s.files.storage.mirror.FinishLayers()); err != nil {
		return err
	}
	if err := s.group.Freeze(ctx); err != nil {
		return err
	}
	// From here on the shell does not die with us any more: the plan says that
	// it is worth something only when all of it has been let go of.
	if err := parasite.Each(shells, func(i int) error { return shells[i].Detach() }); err != nil {
		return fmt.Errorf("detaching from the skeleton process: %w", err)
	}
	// They have left one kind of stop for another.
	if err := s.group.Freeze(ctx); err != nil {
		return err
	}
	// The tracers are idle now, and their threads end after the thaw.
	err = errors.Join(s.limit(false), s.builder.terminals.Close(), s.files.close(), s.managed.close())
	r.AwaitSleeps()
	return err
}

// claimIPC notes which semaphores and message queues are about to be made, where others find them.
func (s *Shell) claimIPC(m *image.Image) error {
	all := ipc.IPCOf(m)
	if all.Empty() {
		return nil
	}
	if err := ipc.IPCFree(m); err != nil {
		return err
	}
	for i := range all.Posix {
		all.Posix[i].Inode = 0
	}
	s.plan.IPC = all
	return s.save()
}

func (s *Shell) noteQueue(name string) error {
	if s.plan.FleetingQueue.Posix = nil; name != "" {
		s.plan.FleetingQueue.Posix = []ipc.PosixName{{Name: name}}
	}
	return s.save()
}

// agrees compares the image with what was built of it so far.
func (s *Shell) agrees(ctx context.Context, m *image.Image) error {
	if len(m.Processes) != len(s.builder.processes) || len(m.Objects) < len(s.files.objects) {
		return fmt.Errorf("the final image has %d processes and %d objects, but the skeleton tree has %d and %d", len(m.Processes), len(m.Objects), len(s.builder.processes), len(s.files.objects))
	}
	for i, p := range s.builder.processes {
		from := &m.Processes[i]
		if from.PID != p.PID() || from.Memory.Space != p.space || from.Shares != p.shares {
			return fmt.Errorf("process %d in the final image does not match skeleton process %d", from.PID, p.PID())
		}
		if p.hasMappings(from.Memory.Mappings) {
			continue
		}
		wanted := slices.DeleteFunc(slices.Clone(from.Memory.Mappings), func(m image.Mapping) bool { return m.Backing == image.BackingKernel })
		if c := image.Diff(p.mappings, wanted); len(c.Map) > 0 || len(c.Unmap) > 0 {
			return fmt.Errorf("the mappings of process %d changed after its last layout: %v", p.PID(), c)
		}
	}
	if !slices.Equal(m.Addresses, s.config.Inventory.Addresses) {
		return fmt.Errorf("the final image has service addresses %v, but the destination was prepared for %v", m.Addresses, s.config.Inventory.Addresses)
	}
	return s.growObjects(ctx, m.Objects)
}

// maxClockLag is how long a shell waits for its clocks to be where the
// source's were: they must never go backwards. They lag by the time that the
// inventory was in transit, which is seconds on a slow host.
const maxClockLag = 15 * time.Second

func awaitClocks(ctx context.Context, r *kind.TreeRestore, pid int) error {
	then := r.Image.Clocks
	now, err := r.Clocks(pid)
	if err != nil {
		return err
	}
	lag := time.Duration(max(then.Monotonic-now.Monotonic, then.Boottime-now.Boottime))
	if lag <= 0 {
		return nil
	}
	if lag > maxClockLag {
		return fmt.Errorf("the clocks of process %d would jump backwards by %v", pid, lag)
	}
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(lag):
		return nil
	}
}

// closeOurs lets go of what was only needed for building.
func (s *Shell) closeOurs() error {
	return errors.Join(s.builder.close(), s.files.close(), s.managed.close())
}

// checkRights comes before anything is done that an image says.
func (s *Shell) checkRights(ctx context.Context, m *image.Image) error {
	c := s.host.newCheck(ctx, m, s.config.Options, s.rights)
	task.CheckRights(c, s.config.Options)
	return blocked(c)
}

// checkState checks an image's unix sockets, and where its connections are at home: the process may have others by now than
// it had at preflight, and so may the host.
func (s *Shell) checkState(ctx context.Context, m *image.Image) error {
	c := s.host.newCheck(ctx, m, s.config.Options, s.rights)
	c.Frozen, c.Storage = true, s.files.storage.Storage
	for i := range m.Files {
		if m.Files[i].Kind == image.FileSocket {
			lifecycle.CheckFile(c, &m.Files[i])
		}
	}
	netsock.CheckHomes(c)
	return blocked(c)
}
