package target

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/cgroup"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/rights"
)

// A reservation is the state that all parts of a [Shell] share.
type reservation struct {
	host    *Host
	config  Config
	plan    Plan // the undo journal
	group   freezer.Set
	limits  cgroup.Limits // to be set on the group
	rights  *rights.Limit // nil: unrestricted
	ids     *privateIDs   // nil: the tree uses this host's PID namespace
	managed managed
	conn    net.Conn // the page stream; nil before Receive and after Recover
}

func (r *reservation) save() error { return r.config.Save(r.plan) }

// maxLost is more than a result shows.
const maxLost = 100

// lose notes what is lost in the plan: the next try, or the next agent, does not come across it again.
func (r *reservation) lose(lost []error) {
	added := false
	for _, err := range lost {
		list := &r.plan.Lost
		if kind.IsMinor(err) {
			list = &r.plan.Minor
		}
		if err != nil && len(*list) < maxLost && !slices.Contains(*list, err.Error()) {
			*list, added = append(*list, err.Error()), true
		}
	}
	if added {
		_ = r.save() // a failure is no reason for the process not to run
	}
}

// arrivalFile keeps what has to be known of sockets until they live.
func (r *reservation) arrivalFile() string { return filepath.Join(r.host.state, r.config.Migration) }

// enter puts a process into the group of its migration.
func (r *reservation) enter(pid int) error {
	r.host.entry.Lock()
	defer r.host.entry.Unlock()
	if err := r.group.Make(); err != nil {
		return err
	}
	if err := errors.Join(r.group.Add(pid), r.host.limits.Join(r.config.Migration, pid, r.limits)); err != nil {
		return err
	}
	return r.limit(true)
}

// kill kills what is in the group and removes it.
func (r *reservation) kill(ctx context.Context) error {
	pids, err := r.group.Processes()
	if err != nil {
		return err
	}
	for _, pid := range pids {
		if err := unix.Kill(pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("killing skeleton process %d: %w", pid, err)
		}
	}
	if err := r.group.Remove(ctx); err != nil {
		return err
	}
	r.awaitForgotten(ctx, r.plan.PIDs)
	return nil
}

// forgetTimeout is how long the host's first process may take to ask for the
// status of its children.
const forgetTimeout = time.Second

// awaitForgotten waits until the ids of the processes, which have ended, are free
// again: another shell may want them.
func (r *reservation) awaitForgotten(ctx context.Context, pids []int) {
	waitWhile(ctx, func() bool { return slices.ContainsFunc(pids, r.group.Was) })
}

// awaitFree does that for an id that is about to be taken again. The kernel gives it back a moment after /proc has forgotten it
// (release_task, kernel/exit.c).
func (r *reservation) awaitFree(ctx context.Context, pid int) {
	ours := pid == r.plan.Init || slices.Contains(r.plan.PIDs, pid)
	waitWhile(ctx, func() bool { return r.group.Was(pid) || ours && inUse(pid) })
}

func waitWhile(ctx context.Context, taken func() bool) {
	ctx, cancel := context.WithTimeout(ctx, forgetTimeout)
	defer cancel()
	ticker := time.NewTicker(time.Millisecond)
	defer ticker.Stop()
	for taken() {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}
