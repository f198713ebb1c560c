package target

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/pidspace"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/parasite"
)

// A tree that asks for it (migrate.PIDsPrivate) keeps its ids in a PID namespace of its own, and has others on this host. All that
// arrives is renumbered to these at once, so the rest of the engine knows no difference.
//
//	this host        the tree
//	  812034            1      ns.InitName: ends when nobody else is left
//	  812035         4711      └─ the process that was named
//	  812036         4720         └─ ...

// privateIDs gives the tree's ids those of this host. Its methods may be called from any goroutine.
type privateIDs struct {
	mu        sync.Mutex
	host, own map[int]int // each by the other
	next, end int
	tried     int // how many were found in use: once round is enough
}

// reservedPIDs are below those that the kernel gives out again (RESERVED_PIDS, include/linux/pid.h).
const reservedPIDs = 300

// newPrivateIDs starts at a random ID far from the kernel's counter. An ID is chosen some time before it is taken, and
// neither a new process nor another migration should get it meanwhile.
func newPrivateIDs() (*privateIDs, error) {
	next, end, err := pidspace.Distant()
	if err != nil {
		return nil, err
	}
	return &privateIDs{host: make(map[int]int), own: make(map[int]int), next: next, end: end}, nil
}

// hostOf chooses one that is free when it is first asked. If none is, that is found out by who wants to have it.
func (n *privateIDs) hostOf(own int) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	if id, ok := n.host[own]; ok {
		return id
	}
	for ; n.tried < n.end; n.tried++ {
		n.next = max((n.next+1)%n.end, reservedPIDs)
		if n.own[n.next] == 0 && !inUse(n.next) {
			n.host[own], n.own[n.next] = n.next, own
			break
		}
	}
	return n.next
}

func (n *privateIDs) ownOf(host int) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.own[host]
}

// spare is this host's id for a process of ours in the namespace, of which the tree knows nothing; 0, which is any, without a namespace.
func (n *privateIDs) spare() int {
	if n == nil {
		return 0
	}
	n.mu.Lock()
	own := 2
	for n.host[own] != 0 {
		own++
	}
	n.mu.Unlock()
	return n.hostOf(own)
}

// numbering makes this host's ids of the tree's.
func (n *privateIDs) numbering() image.Numbering {
	if n == nil {
		return nil
	}
	return n.hostOf
}

// inUse reports an id of a thread, or of a group or a session, also where who has led that is gone, which /proc does not show. Any
// of these can own a descriptor (f_setown, fs/fcntl.c).
func inUse(id int) bool {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
	if err != nil {
		return false // who wants to have it finds out
	}
	defer unix.Close(fd)
	_, err = unix.FcntlInt(uintptr(fd), unix.F_SETOWN, id)
	return err == nil
}

// PID is this host's id of the process that was named. It is not to be asked after a Recover.
func (s *Shell) PID() int { return s.config.Inventory.Processes[0].PID }

// seclude makes the namespace, and returns a process in it that takes the place of one that was launched.
func (b *builder) seclude(ctx context.Context, launched *parasite.Process) (*parasite.Process, error) {
	b.plan.Init = b.ids.hostOf(1)
	if err := b.save(); err != nil {
		return nil, err
	}
	b.awaitFree(ctx, b.plan.Init) // if the first process is made again
	init, err := launched.CloneInit(ctx, parasite.CloneArgs{Flags: unix.CLONE_NEWNS, TID: b.plan.Init, ExitSignal: unix.SIGCHLD}, b.ids.ownOf)
	if err = errors.Join(err, launched.Kill()); err == nil {
		err = b.enter(init.PID())
	}
	if err != nil {
		return nil, err
	}
	batch := init.Thread(init.PID()).Batch(ctx)
	batch.Call(unix.SYS_MOUNT, 0, batch.String("/"), 0, unix.MS_REC|unix.MS_SLAVE, 0) // what the host mounts arrives, and nothing goes back
	if err := batch.RunAll(ctx); err != nil {
		return nil, fmt.Errorf("disabling mount propagation to the host: %w", err)
	}
	batch = init.Thread(init.PID()).Batch(ctx)
	proc := batch.String("proc")
	batch.Call(unix.SYS_MOUNT, proc, batch.String("/proc"), proc, unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, 0)
	batch.Call(unix.SYS_CHDIR, batch.String("/"))
	if err := batch.RunAll(ctx); err != nil {
		return nil, fmt.Errorf("mounting /proc: %w", err)
	}
	first, err := init.CloneProcess(ctx, parasite.CloneArgs{TID: b.ids.spare(), ExitSignal: unix.SIGCHLD})
	if err != nil {
		return nil, err
	}
	batch = init.Thread(init.PID()).Batch(ctx)
	batch.Call(unix.SYS_PRCTL, unix.PR_SET_NAME, batch.String(ns.InitName))
	if err := errors.Join(batch.RunAll(ctx), init.Outlive()); err != nil {
		return nil, errors.Join(err, first.Kill()) // before which init cannot end
	}
	return first, nil
}
