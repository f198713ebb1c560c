package target

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/cgroup"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/migrate/rights"
)

// A Host takes processes in. Its methods may be called from any goroutine.
type Host struct {
	groups     freezer.Group // below which every arrived process has its own
	state      string        // a directory with a file for each migration: what is to be done at COMMIT
	entry      sync.Mutex    // held by who makes a group until there is somebody in it
	limits     *cgroup.Home
	machine    image.Host
	digests    *kind.Digests
	threads    *kstate.ThreadReader // nil without BPF
	users      []uint32             // whose processes alone it takes (Admit); none: all
	kept       string               // a directory that outlives the boot; "": there is none (Keep)
	noFastPath bool                 // see DisableFastPath
	pagers     pagers
	claims     claims

	// What goes on for a while after a process has arrived, until alive ends.
	background sync.WaitGroup
	alive      context.Context
	stop       context.CancelFunc
}

// DisableFastPath leaves the whole restore of threads to the freeze. It is called before the first migration.
func (h *Host) DisableFastPath() { h.noFastPath = true }

// New looks at the machine. groups is a directory of a cgroup2 file system,
// outside the group of the caller; in state is kept what is too much for a plan. Both
// are made if they are not there.
func New(ctx context.Context, groups, state string) (*Host, error) {
	if err := os.MkdirAll(groups, 0o755); err != nil {
		return nil, fmt.Errorf("creating the cgroup for incoming processes: %w", err)
	}
	if err := os.MkdirAll(state, 0o700); err != nil {
		return nil, fmt.Errorf("creating the directory for connection state: %w", err)
	}
	machine, err := task.LocalHost(ctx)
	if err != nil {
		return nil, err
	}
	h := &Host{groups: freezer.At(groups), state: state, machine: machine, digests: kind.NewDigests()}
	if h.limits, err = cgroup.NewHome(groups); err != nil {
		return nil, fmt.Errorf("inspecting this host's cgroups: %w", err)
	}
	h.threads, _ = kstate.NewThreadReader() // the source half reports a kernel that lacks it
	h.alive, h.stop = context.WithCancel(context.WithoutCancel(ctx))
	return h, nil
}

// Close ends what goes on in the background. All migrations must have ended.
func (h *Host) Close() {
	h.stop()
	h.background.Wait()
	_ = h.threads.Close() // nothing depends on it any more
	h.pagers.close()
}

// Check compares what a tree needs with what this host has. It changes nothing. If the inventory has a life, the tree comes
// home, and who has the first process's id stands in for it.
func (h *Host) Check(ctx context.Context, inventory *image.Image, o migrate.Options) (blockers, warnings []migrate.Finding, err error) {
	c, err := h.check(ctx, inventory, &o, &managed{}, "")
	if err != nil {
		return nil, nil, err
	}
	return c.Blockers, c.Warnings, nil
}

// Admit has the host take only the processes of some users, as if each migration was limited to them (migrate.Options). It is
// called before the first one.
func (h *Host) Admit(users []uint32) { h.users = users }

// admitted are those of a migration's users whom this host takes; ok is false if it takes none of them.
func (h *Host) admitted(users []uint32) (both []uint32, ok bool) {
	switch {
	case len(h.users) == 0:
		return users, true
	case len(users) == 0:
		return h.users, true
	}
	both = slices.DeleteFunc(slices.Clone(users), func(uid uint32) bool { return !slices.Contains(h.users, uid) })
	return both, len(both) > 0
}

// check also narrows the options to the users that this host admits, and resolves migrate.PIDsAuto.
func (h *Host) check(ctx context.Context, inventory *image.Image, o *migrate.Options, m *managed, migration string) (*kind.Check, error) {
	users, ok := h.admitted(o.Users)
	if !ok {
		c := h.newCheck(ctx, inventory, *o, nil)
		c.Block(migrate.CodeNotAllowed, "choose another host", "the destination does not accept processes of users %v", o.Users)
		return c, nil
	}
	o.Users = users
	limit, err := rights.New(ctx, *o, inventory.Processes[0].Threads[0].Credentials.UIDs[3])
	if err != nil {
		return nil, err
	}
	report, err := datadir.Attached(inventory)
	if err := errors.Join(err, addRemembered(o, report)); err != nil {
		return nil, err
	}
	c := h.newCheck(ctx, inventory, *o, limit)
	c.Seen = kind.NewSeen(limit)
	c.Seen.ActAs(inventory)
	c.Provided = m.provided
	if c.Storage, err = h.newStorage(report, *o, m, migration); err != nil {
		return nil, err
	}
	if limit != nil && o.CarryFiles != migrate.CarryNone {
		c.Block(migrate.CodeNotAllowed, migrate.HintUnlimited, "a user-restricted migration cannot carry files")
	}
	if task.CheckRights(c, *o); len(c.Blockers) == 0 { // the other checks try things out, as root
		if o.PIDs != migrate.PIDsPrivate {
			makeRoom(ctx, inventory)
		}
		o.PIDs = resolvePIDs(c, *o)
		h.checkFit(c, *o)
	}
	return c, nil
}

func (h *Host) checkFit(c *kind.Check, o migrate.Options) {
	lifecycle.CheckImage(c)
	h.checkLimits(c)
	checkPostCopy(c, o)
	if o.PIDs == migrate.PIDsPrivate {
		return
	}
	checkPIDLimit(c)
	inventory := c.Image
	free := func(tid, pid int) {
		switch {
		case !inUse(tid):
		case inventory.Workload != nil:
			c.Block(migrate.CodePIDTaken, vacateHint(tid), "%s", taken(tid, pid))
		case inventory.Life == nil || tid != inventory.Processes[0].PID:
			c.Block(migrate.CodePIDTaken, privateHint, "%s", taken(tid, pid))
		case inventory.HasRelayedTerminal():
			c.Block(migrate.CodePIDTaken, privateHint, "process %d would lose its terminal: its proxy process on the destination holds the PID and would have to be killed", pid)
		case o.Rehearse:
			c.Block(migrate.CodePIDTaken, "use migratectl check instead, or move it without --rehearse", "cannot rehearse moving process %d back: its proxy process on the destination holds the PID and would have to be killed", pid)
		default:
			c.Warn(migrate.CodeDegraded, "", "moving process %d back replaces its proxy process on the destination, so its original parent will see it as killed", pid)
		}
	}
	for i := range inventory.Processes {
		for _, tid := range inventory.Processes[i].ThreadIDs() {
			free(tid, inventory.Processes[i].PID)
		}
	}
	for _, pid := range inventory.Gone() {
		free(pid, pid)
	}
}

const privateHint = "use --pids auto or --pids private to keep the PIDs in a new PID namespace"

func (h *Host) newCheck(ctx context.Context, inventory *image.Image, o migrate.Options, limit *rights.Limit) *kind.Check {
	return &kind.Check{
		Findings: &kind.Findings{}, Ctx: ctx, Host: h.machine, Source: inventory.Host,
		Consent: o.Consent(), IgnoreCPUFeatures: o.IgnoreCPUFeatures, Image: inventory, Digests: h.digests, Carry: o.CarryFiles, Rights: limit,
	}
}

// Config says what is to be reserved.
type Config struct {
	Migration string // names the control group; no path separators
	Inventory *image.Image
	// InventoryRead is when its clocks were read at the source, by this host's
	// monotonic clock, but for the time that it was on its way.
	InventoryRead time.Time
	Options       migrate.Options
	Entrance      kind.Entrance // nil: nobody here relays what leads out of the tree
	Managed       *Managed      // nil unless the inventory is of a container or unit
	// Save keeps the plan by which a later Recover finds what is left.
	Save func(Plan) error
}

// A Plan is what an agent that starts again has to know of a shell. It is
// written before what it says is done.
type Plan struct {
	Migration string `json:"migration"`
	Group     string `json:"group"`
	PIDs      []int  `json:"pids"`
	Prepared  bool   `json:"prepared"`  // everything is built, frozen, and does not depend on the agent
	Committed bool   `json:"committed"` // it may have run
	Holds     bool   `json:"addresses"` // packets (held.go); plans that earlier agents have left call it so
	// Thawed says that it was let run. This alone is written afterwards: the process does not stand still for it.
	Thawed bool `json:"thawed,omitempty"`
	// Retracted says that it was Committed, and killed before the thaw.
	Retracted bool `json:"retracted,omitempty"`
	// Living are the processes that were prepared, of PIDs. If one is killed before they run, none does.
	Living []int `json:"living,omitempty"`
	// Init is the first process of the PID namespace that is made for it; 0: none is.
	Init int `json:"init,omitempty"`
	// Member is the root process of a container or unit. Group then belongs to its manager.
	Member int `json:"member,omitempty"`
	// Several says that a unit has companions, and MoreGroups are their cgroups.
	Several    bool     `json:"several,omitempty"`
	MoreGroups []string `json:"more_groups,omitempty"`
	// Segments are those of System V shared memory that are made for it.
	Segments []int  `json:"segments,omitempty"`
	Creator  uint32 `json:"creator,omitempty"` // the user in whose name they are
	// IPC are semaphores and message queues, likewise.
	IPC ipc.IPC `json:"ipc,omitzero"`
	// Staging is where files lie that come along.
	Staging stage.Staging `json:"staging"`
	// Carried are the directories to remember for its next migration.
	Carried []string `json:"carried,omitempty"`
	// Fleeting are the names for an instant of what is to have none.
	Fleeting      stage.Fleeting `json:"fleeting,omitempty"`
	FleetingQueue ipc.IPC        `json:"fleeting_queue,omitzero"`
	// Lost is what the process has lost on arrival, for people.
	Lost []string `json:"lost,omitempty"`
	// Minor are the losses that leave the migration complete (kind.Minor).
	Minor []string `json:"minor,omitempty"`
	// Notes are changes to the process that preflight could not announce.
	Notes []string `json:"notes,omitempty"`
}

// Reserve makes the shell: processes with the right ids, empty and stopped. If
// there are blockers, or an error, nothing is left behind.
func (h *Host) Reserve(ctx context.Context, c Config) (s *Shell, blockers, warnings []migrate.Finding, err error) {
	if c.Migration == "" || filepath.Base(c.Migration) != c.Migration {
		return nil, nil, nil, fmt.Errorf("migration ID %q is not a valid cgroup name", c.Migration)
	}
	requested := c
	workload, err := h.newManaged(&c)
	if err != nil {
		return nil, nil, nil, err
	}
	defer func() {
		if s == nil {
			err = errors.Join(err, workload.close())
		}
	}()
	check, err := h.check(ctx, c.Inventory, &c.Options, workload, c.Migration)
	if err != nil {
		return nil, nil, nil, err
	}
	if blockers, warnings = check.Blockers, check.Warnings; len(blockers) > 0 {
		return nil, blockers, warnings, nil
	}
	var ids *privateIDs
	if c.Options.PIDs == migrate.PIDsPrivate {
		if ids, err = newPrivateIDs(); err != nil {
			return nil, nil, warnings, err
		}
		ids.seed(workload)
		c.Inventory = c.Inventory.Renumbered(ids.numbering())
	}
	s = newShell(&reservation{host: h, config: c, ids: ids, group: freezer.Set{Group: h.groups.Child(c.Migration)}, rights: check.Rights})
	s.files.seen = check.Seen
	s.plan = Plan{Migration: c.Migration, Group: s.group.Dir(), Staging: stage.NewStaging(c.Migration, c.Options.CarryFiles == migrate.CarryOverwrite)}
	s.plan.Carried = toRemember(&c)
	s.manage(workload)
	s.files.storage = storage{Storage: check.Storage, expected: stage.ExpectedBy(check, c.Options.CarryDirectories)}
	s.files.stage = stage.NewStage(&s.plan.Staging, s.files.storage.expected, s.files.saveSynced)
	for i := range c.Inventory.Processes {
		s.plan.PIDs = append(s.plan.PIDs, c.Inventory.Processes[i].PID)
	}
	s.limits, _ = h.limits.Split(c.Inventory.Limits)
	s.files.noteInventory(check)
	s.plan.Fleeting.Foresee(c.Inventory)
	if err := s.save(); err != nil {
		return nil, nil, warnings, err
	}
	if err = errors.Join(s.preparePostCopy(ctx), s.files.foresee(), s.network.prepareHold(c.Inventory)); err == nil {
		if life := c.Inventory.Life; life != nil && c.Entrance != nil && ids == nil && s.maySignal(s.plan.PIDs[0]) { // any host can know of others' lives
			c.Entrance.GiveWay(ctx, life, s.plan.PIDs[0])
		}
		err = s.builder.create(ctx)
	}
	if err != nil {
		err = errors.Join(err, s.Release(context.WithoutCancel(ctx)))
		if conflict, ok := errors.AsType[*pidTakenError](err); ok {
			if requested.Options.PIDs == migrate.PIDsAuto && ids == nil { // taken since the check
				requested.Options.PIDs = migrate.PIDsPrivate
				s, blockers, warnings, err = h.Reserve(ctx, requested)
				return s, blockers, append(warnings, privateFallback(conflict.tid)), err
			}
			hint := privateHint
			if c.Managed != nil {
				hint = vacateHint(conflict.tid)
			}
			return nil, []migrate.Finding{migrate.Findingf(migrate.CodePIDTaken, "try again; "+hint, "%s", conflict)}, warnings, nil
		}
		return nil, nil, warnings, err
	}
	return s, nil, warnings, nil
}

// Sweep removes the groups of processes that arrived and have ended or moved on
// since. The kernel refuses to remove the others, and those that it refuses
// otherwise are for the next time. One that is frozen stays: it shows that a shell which was killed never ran.
func (h *Host) Sweep() {
	h.entry.Lock()
	defer h.entry.Unlock()
	h.limits.Sweep()
	entries, err := os.ReadDir(h.groups.Dir())
	if err != nil {
		return
	}
	for _, e := range entries {
		group := h.groups.Child(e.Name())
		if !e.IsDir() {
			continue
		}
		if frozen, err := group.Frozen(); err == nil && !frozen {
			_ = os.Remove(group.Dir())
		}
	}
}

// SweepGuests forgets connections at other hosts' addresses that have ended. What fails is for the next time.
func (h *Host) SweepGuests() { _, _ = hostnet.Sweep() }

// Recover takes up what an agent that died has left of a shell, by the plan
// that was saved last. One that was not prepared is removed.
func (h *Host) Recover(ctx context.Context, plan Plan, save func(Plan) error) (*Shell, error) {
	s := newShell(&reservation{host: h, config: Config{Migration: plan.Migration, Save: save}, plan: plan, group: freezer.SetAt(plan.Group, plan.MoreGroups...)})
	frozen, err := s.group.AllFrozen()
	if err != nil {
		return nil, err
	}
	s.plan.Thawed = plan.Thawed || plan.Committed && !frozen // nothing of ours freezes this group again
	if s.arrival, err = lifecycle.LoadArrival(s.arrivalFile()); err != nil {
		return nil, err
	}
	killed, err := s.wasKilled(ctx)
	if err != nil {
		return nil, err
	}
	if !plan.Prepared {
		plan.Fleeting.Discard()
		if err := errors.Join(s.kill(ctx), s.arrival.Discard(), ipc.RemoveSegmentsOf(plan.Creator, plan.Segments), plan.IPC.Remove(), plan.FleetingQueue.Remove()); err != nil {
			return nil, fmt.Errorf("removing an unfinished skeleton process: %w", err)
		}
	}
	s.gone = killed || !plan.Prepared
	return s, nil
}

// pidTakenError says that an id that the tree needs is in use.
type pidTakenError struct{ tid, pid int }

func (e *pidTakenError) Error() string { return taken(e.tid, e.pid) }

// pidTaken turns the kernel's answer to a wish for an id into an error that says so.
func pidTaken(err error, tid, pid int) error {
	if errors.Is(err, unix.EEXIST) {
		return &pidTakenError{tid, pid}
	}
	return err
}
