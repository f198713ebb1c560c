package scheduler

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// tokenBytes is the length of what the source presents on the page connection.
const tokenBytes = 32

// A look is the question of preflight: can this process move there?
type look struct {
	ref       *migratev1.Ref // nil for a mere check, which reserves nothing
	targetRef *migratev1.Ref // likewise
	pid       int
	from      string
	to        string
	options   migrate.Options
	token     []byte
	// awayOnly drops what the destination finds.
	awayOnly bool
	// anyHost says that the destination is yet to be chosen.
	anyHost bool
	// storageOnly asks the source for nothing but the storage plan. searched reports its progress, and may be nil.
	storageOnly bool
	searched    func(files uint64)
}

// found is its answer.
type found struct {
	tree      []migrate.Process
	objects   []migrate.Object // of a check
	blockers  []migrate.Finding
	warnings  []migrate.Finding
	addresses []netip.Prefix // that go along
	// served and ambiguous are the addresses of wildcard listeners; see migrate.Check.
	served, ambiguous []netip.Addr
	// reserved says that the destination may have made a reservation.
	reserved    bool
	hookable    bool // the source can wait for hooks
	canArm      bool // both agents can
	answered    bool // it has, to whatever
	pageAddress string
	sourceCPUs  uint32
	toPID       int // as of a record

	storage     []migrate.DataPlace // of a check
	storagePlan []byte
}

// preflight looks at both sides and writes down what it found.
func (w *worker) preflight(ctx context.Context, r migrate.Record) error {
	w.update(func(a *migrate.Attempt) { a.Preflight = true })
	if goesOn, err := w.beforeMove(ctx, r); !goesOn {
		return err
	}
	began := time.Now()
	token := make([]byte, tokenBytes)
	_, _ = rand.Read(token) // never fails, see its documentation
	f, err := w.s.look(ctx, r, look{
		ref: w.ref(r), targetRef: w.refOn(r, migrate.SideTarget), pid: r.PID, from: r.From, to: r.To, options: r.Options, token: token,
		searched: func(files uint64) {
			w.update(func(a *migrate.Attempt) { a.Progress = &migrate.Progress{SearchedFiles: files} })
		},
	})
	if w.known().Progress != nil {
		w.update(func(a *migrate.Attempt) { a.Progress = nil })
	}
	if err != nil {
		return err
	}
	if abort, is := f.overLimit(); is {
		return w.write(ctx, abort)
	}
	if len(f.blockers) == 0 {
		w.repairRoutes(ctx, f.addresses)
	}
	w.reservation = &reservation{pageAddress: f.pageAddress, token: token, canArm: f.canArm, storagePlan: f.storagePlan}
	event := migrate.PreflightDone{
		Epoch: w.epoch, ToPID: f.toPID, Command: f.command(r.PID), Blockers: f.blockers, Warnings: f.warnings,
		PhasesMS: map[string]float64{migrate.PhasePreflight: migrate.Milliseconds(time.Since(began))},
		// What an earlier leader has reserved is released, too, but a host that is not there is not waited for on that chance.
		Addresses: f.addresses, Reserved: f.reserved || w.inherited && f.answered, At: now(),
	}
	w.logger.Info("preflight", "blockers", codesOf(f.blockers), "warnings", codesOf(f.warnings), logline.KeyEpoch, w.epoch)
	return w.write(ctx, event)
}

func codesOf(all []migrate.Finding) []migrate.Code {
	list := make([]migrate.Code, len(all))
	for i := range all {
		list[i] = all[i].Code
	}
	return list
}

func (f found) command(pid int) string {
	for _, p := range f.tree {
		if p.PID == pid {
			return p.Command
		}
	}
	return ""
}

// look collects the blockers of both sides, as many as can be known. It fails
// only if ctx ends.
func (s *Scheduler) look(ctx context.Context, r migrate.Record, l look) (found, error) {
	limited, cancel := context.WithTimeout(ctx, s.timing.Preflight)
	defer cancel()
	var f found
	inv := s.lookAtSource(limited, l, &f)
	if len(f.blockers) == 0 {
		s.awaitArrivals(limited, l.from, &f)
	}
	if s.rules != nil {
		f.blockers = append(f.blockers, s.rules.Vet(r, f.tree)...)
	}
	away := slices.Clone(f.blockers)
	if s.lookAtTarget(limited, l, inv, &f); l.awayOnly {
		f.blockers = away
	}
	return f, ctx.Err()
}

// awaitArrivals waits until the log says of what was committed to a host that it runs there, or never has. The tree that has just been
// seen there may be that, or born of it. Were it to move on before, a fence of this host would have the copy at its first source run, too.
func (s *Scheduler) awaitArrivals(ctx context.Context, host string, f *found) {
	ctx, cancel := context.WithTimeout(ctx, s.timing.Reach)
	defer cancel()
	for _, r := range s.log.Unsettled() {
		if r.To != host {
			continue
		}
		if _, err := s.await(ctx, r.ID, func(r migrate.Record) bool { return !r.MayHaveArrived() }); err != nil {
			f.block(migrate.CodeBusy, "retry after it has: migratectl watch "+r.ID, "%s has not yet confirmed that it resumed the process of migration %s", host, r.ID)
			return
		}
	}
}

func (f *found) block(code migrate.Code, hint, format string, args ...any) {
	f.blockers = append(f.blockers, migrate.Findingf(code, hint, format, args...))
}

// An inventory is what one agent has said and the other is to be told.
type inventory struct {
	encoded []byte    // nil: there is none
	read    time.Time // when its clocks were, but for the time on the way
	network *migratev1.NetworkUse
}

func (s *Scheduler) lookAtSource(ctx context.Context, l look, f *found) (inv inventory) {
	err := s.reach(ctx, l.from, func(ctx context.Context, agent migratev1.AgentClient) error {
		service := s.addressesOf(l.from)
		resp, err := s.inspect(ctx, agent, l, &migratev1.InspectRequest{
			Ref: l.ref, Pid: int32(l.pid), Options: migratev1.NewOptions(l.options), ServiceAddresses: service,
		})
		if err != nil {
			return err
		}
		// The process may have arrived meanwhile, and would leave without what it has brought.
		if slices.ContainsFunc(s.addressesOf(l.from), func(a string) bool { return !slices.Contains(service, a) }) {
			return status.Error(codes.Aborted, "its service addresses changed during the inspection")
		}
		if f.addresses, err = prefixes(resp.GetAddresses(), service); err != nil {
			return err
		}
		f.served, f.ambiguous = selected(resp.GetServedAddresses(), service), selected(resp.GetAmbiguousAddresses(), service)
		f.sourceCPUs, f.storage, f.storagePlan = resp.GetCpus(), dataPlaces(resp.GetStorage()), resp.GetStoragePlan()
		f.hookable, f.canArm = resp.GetCanAwaitFreeze(), resp.GetCanArm()
		f.tree, f.objects = Processes(resp.GetTree(), l.from), objects(resp.GetObjects())
		f.blockers = append(f.blockers, migrate.WithRoute(findings(resp.GetBlockers()), l.from, l.to)...)
		f.warnings = append(f.warnings, migrate.WithRoute(findings(resp.GetWarnings()), l.from, l.to)...)
		inv = inventory{resp.GetInventory(), time.Now().Add(-time.Duration(resp.GetInventoryAgeNs())), resp.GetNetwork()}
		return nil
	})
	switch {
	case err == nil:
	case unreachable(err):
		f.unreachable(l.from, err)
	case s.blockedByVersion(ctx, f, err, l.from, l.from):
	default:
		f.block(migrate.CodeProcessState, "see the agent's log on "+l.from,
			"%s could not inspect process %d: %s", l.from, l.pid, Message(err))
	}
	return inv
}

// AddressesOf returns the service addresses that could migrate from a host.
func (s *Scheduler) AddressesOf(host string) (service []netip.Prefix) {
	all, _ := s.log.Addresses()
	for _, a := range all {
		if a.Host == host && !a.Leaving {
			service = append(service, a.Prefix)
		}
	}
	return service
}

// addressesOf returns the addresses that preflight offers to a source. They include those of an armed migration to that
// host: its process may run there before the log says so, and must be refused instead of leaving without them.
func (s *Scheduler) addressesOf(host string) (service []string) {
	all, _ := s.log.Addresses()
	for _, a := range all {
		if (a.Host == host || a.Arriving == host) && !a.Leaving {
			service = append(service, a.Prefix.String())
		}
	}
	return service
}

// lookAtTarget asks for a reservation if nothing stands in the way so far, and
// otherwise for what else would.
func (s *Scheduler) lookAtTarget(ctx context.Context, l look, inv inventory, f *found) {
	if l.from == l.to && l.options.ToPod == "" {
		f.blockers = slices.Insert(f.blockers, 0, migrate.Findingf(migrate.CodeSameHost, "choose another host", "process %d is already on %s", l.pid, l.to))
		return
	}
	if inv.encoded == nil {
		// Nothing to compare it with; whether it is there can be told.
		if err := s.reach(ctx, l.to, func(ctx context.Context, agent migratev1.AgentClient) error {
			_, err := agent.Describe(ctx, &migratev1.DescribeRequest{})
			f.answered = err == nil
			return err
		}); unreachable(err) {
			f.unreachable(l.to, err)
		}
		return
	}
	if routed := s.routed(f.addresses); len(routed) > 0 {
		f.blockers = append(f.blockers, s.router.Check(ctx, routed, l.to)...)
	}
	if !l.awayOnly && !s.probePaths(ctx, l, inv.network, f) {
		return
	}
	checkOnly := l.ref == nil || len(f.blockers) > 0
	err := s.reach(ctx, l.to, func(ctx context.Context, agent migratev1.AgentClient) error {
		// Until it is known that it was not made.
		f.reserved = !checkOnly
		resp, err := agent.Reserve(ctx, &migratev1.ReserveRequest{
			Ref: l.targetRef, SourceHost: l.from, Inventory: inv.encoded, Options: migratev1.NewOptions(l.options),
			Token: l.token, CheckOnly: checkOnly, InventoryAgeNs: time.Since(inv.read).Nanoseconds(),
		})
		if err != nil {
			return err
		}
		if resp.GetPid() < 0 { // hooks are told, and to kill(2) that is a group
			return fmt.Errorf("%w: PID %d", errAnswer, resp.GetPid())
		}
		if len(resp.GetBlockers()) > 0 {
			f.reserved = false
		}
		f.compareCPUs(f.sourceCPUs, resp.GetCpus())
		f.answered, f.pageAddress, f.canArm = true, clip(resp.GetPageAddress()), f.canArm && resp.GetCanArm()
		if pid := int(resp.GetPid()); pid != l.pid {
			f.toPID = pid
		}
		f.blockers = append(f.blockers, findings(resp.GetBlockers())...)
		f.warnings = append(f.warnings, findings(resp.GetWarnings())...)
		return nil
	})
	switch {
	case err == nil:
	case unreachable(err):
		f.unreachable(l.to, err)
	case s.blockedByVersion(ctx, f, err, l.to, l.from):
	default:
		f.block(migrate.CodeReserve, "see the agent's log on "+l.to, "%s could not make a reservation: %s", l.to, Message(err))
	}
}

// reach asks an agent, and for a while again if it does not answer: preflight
// should neither fail for one lost connection nor hang for a lost host.
func (s *Scheduler) reach(ctx context.Context, host string, call func(context.Context, migratev1.AgentClient) error) error {
	began := time.Now()
	for n := 0; ; n++ {
		err := s.ask(ctx, host, s.timing.Preflight, call)
		if err == nil || !transient(err) || errors.Is(err, ErrNoSuchHost) {
			return err
		}
		pause := s.timing.pause(n)
		if time.Since(began)+pause > s.timing.Reach || !wait.Sleep(ctx, pause) {
			return err
		}
	}
}

// prefixes are the addresses that a source has chosen of those that it was offered.
func prefixes(list, offered []string) ([]netip.Prefix, error) {
	var all []netip.Prefix
	for i, text := range list {
		if !slices.Contains(offered, text) || slices.Contains(list[:i], text) {
			return nil, fmt.Errorf("%w: %.50q is not one of its service addresses, or is named twice", errAnswer, text)
		}
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errAnswer, err)
		}
		all = append(all, p)
	}
	return all, nil
}

// selected returns the offered addresses that a source has listed.
func selected(list, offered []string) (all []netip.Addr) {
	for _, text := range offered {
		if p, err := netip.ParsePrefix(text); err == nil && slices.Contains(list, text) {
			all = append(all, p.Addr())
		}
	}
	return all
}

func unreachable(err error) bool { return err != nil && transient(err) }

func (f *found) unreachable(host string, err error) {
	if errors.Is(err, ErrNoSuchHost) {
		f.block(migrate.CodeNoSuchHost, "see migratectl hosts", "%s: no agent of that name has joined", host)
		return
	}
	f.block(migrate.CodeHostDown, fmt.Sprintf("check that the agent on %s is running and reachable", host),
		"the agent on %s does not answer: %s", host, Message(err))
}
