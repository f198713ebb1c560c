package session

import (
	"context"
	"net/netip"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// An Attempt identifies one attempt of a migration.
type Attempt struct {
	Migration string
	Epoch     uint64
}

// Validate returns an InvalidArgument status for an attempt that no coordinator would name.
func (a Attempt) Validate() error {
	if !idPattern.MatchString(a.Migration) || a.Epoch == 0 {
		return status.Errorf(codes.InvalidArgument, "invalid migration reference: ID %q, epoch %d", a.Migration, a.Epoch)
	}
	return nil
}

// find returns the migration's session, or nil. It rejects an attempt that is older than that session.
func (t *Table) find(a Attempt) (*session, error) {
	if err := a.Validate(); err != nil {
		return nil, err
	}
	s := t.lookup(a.Migration)
	if s == nil {
		return nil, nil
	}
	return s, s.checkEpoch(a.Epoch)
}

// require is find for a command that needs a session.
func (t *Table) require(a Attempt) (*session, error) {
	s, err := t.find(a)
	if err == nil && s == nil {
		err = status.Errorf(codes.NotFound, "migration %s is unknown to this agent", a.Migration)
	}
	return s, err
}

// Known fails unless the attempt, or an earlier one, has a session.
func (t *Table) Known(a Attempt) error {
	_, err := t.require(a)
	return err
}

// A ReserveRequest asks for a skeleton.
type ReserveRequest struct {
	Attempt
	Source        string // the host
	Token         []byte
	Inventory     *image.Image
	InventoryRead time.Time
	Options       migrate.Options
	CheckOnly     bool
}

// A Reservation is the destination's preflight result. PageAddress is empty if the engine was only asked to check.
type Reservation struct {
	PID                int
	PageAddress        string
	Blockers, Warnings []migrate.Finding
}

// MinTokenBytes is the length of the shortest acceptable token.
const MinTokenBytes = 16

// Reserve runs the destination's preflight and, unless it is only a check, creates the skeleton.
func (t *Table) Reserve(ctx context.Context, a ReserveRequest) (Reservation, error) {
	unfit, err := t.Addresses.Blockers(a.Inventory.Addresses)
	if err != nil {
		return Reservation{}, convert.Status(codes.Internal, err)
	}
	unfit = append(unfit, t.checkRelays(ctx, a.Inventory)...)
	if life := a.Inventory.Life; life != nil && !t.Relays.StandsIn(life, a.Inventory.Processes[0].PID) { // it is not returning to its proxy process
		a.Inventory.Life = nil
	}
	if a.Inventory.Life != nil && a.Inventory.HasRelayedTerminal() && a.Options.PIDs == "" { // the proxy process must stay
		a.Options.PIDs = migrate.PIDsAuto
	}
	if a.CheckOnly || len(unfit) > 0 {
		blockers, warnings, err := t.config.Target.Check(ctx, a.Inventory, a.Options)
		return Reservation{Blockers: append(unfit, blockers...), Warnings: warnings}, convert.Status(codes.Internal, err)
	}
	if err := a.Validate(); err != nil {
		return Reservation{}, err
	}
	if len(a.Token) < MinTokenBytes {
		return Reservation{}, status.Errorf(codes.InvalidArgument, "the token is too short: %d bytes (minimum %d)", len(a.Token), MinTokenBytes)
	}
	for _, s := range t.all() { // a unit arrives in the same cgroup that its fenced copy had
		s.forgetIfExited()
	}
	i := t.newIncoming(a, entry{Peer: a.Source, Addresses: a.Inventory.Addresses, PostCopy: newPostCopyEntry(a.Options, a.Token, "")})
	i.config.Relays = t.Relays
	s, err := t.admit(ctx, i.session, i.begin, func(old *session) bool { return old.state().Epoch == a.Epoch && matches(old.token, a.Token) })
	if err != nil {
		return Reservation{}, err
	}
	select {
	case <-s.reserved.done:
		return s.reservation, convert.Status(codes.Internal, s.failed)
	case <-ctx.Done():
		return Reservation{}, status.FromContextError(ctx.Err()).Err()
	case <-t.Alive.Done():
		return Reservation{}, errShuttingDown
	}
}

// checkRelays reports the unreachable hosts from which standard streams would be relayed.
func (t *Table) checkRelays(ctx context.Context, inventory *image.Image) (blockers []migrate.Finding) {
	checked := make(map[string]bool)
	for _, r := range inventory.Relays() {
		if checked[r.Host] {
			continue
		}
		checked[r.Host] = true
		if err := t.Relays.Reach(ctx, *r); err != nil {
			blockers = append(blockers, migrate.Findingf(migrate.CodeHostDown, "allow traffic to that agent's page_port, or redirect output to a log with --stdio detach",
				"standard streams must be relayed to %s, but its agent cannot be reached from %s: %v", r.Host, t.Host, err))
		}
	}
	return blockers
}

// A StartRequest asks to migrate a process away. The caller has validated it.
type StartRequest struct {
	Attempt
	PID                      int
	Options                  migrate.Options
	Addresses                []netip.Prefix
	Destination, PageAddress string
	Token                    []byte
	AwaitFreeze              bool // the freeze waits for AllowFreeze
	StoragePlan              []byte
}

// Start begins a migration, and does not wait for it.
func (t *Table) Start(ctx context.Context, d StartRequest) error {
	unlock, err := t.locks.acquire(ctx, d.PID) // an inspection must finish first
	if err != nil {
		return status.FromContextError(err).Err()
	}
	defer unlock()
	o := t.newOutgoing(d, entry{PostCopy: newPostCopyEntry(d.Options, d.Token, d.PageAddress)})
	o.config.Relays = t.Relays
	_, err = t.admit(ctx, o.session, o.begin, func(old *session) bool { return old.state().Epoch == d.Epoch })
	return err
}

// AllowFreeze lets a source that has converged freeze the process. If the migration is armed, the destination is told too.
func (t *Table) AllowFreeze(a Attempt, armed bool, addressesIndex uint64) error {
	s, err := t.require(a)
	if err != nil {
		return err
	}
	if armed {
		s.arm(addressesIndex)
	}
	s.mayFreeze.set()
	return nil
}

// bar rejects later commands that would begin an attempt, or an earlier one.
func (t *Table) bar(a Attempt) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.barred[a.Migration] = bar{max(t.barred[a.Migration].epoch, a.Epoch), time.Now()}
}

// A Decision is the coordinator's verdict on an attempt.
type Decision struct {
	Attempt
	Decision       migrate.Decision
	Reason         string
	AddressesIndex uint64
	// AwaitMemory asks a destination for the state of post-copy. SourceLost tells it that no more pages will come.
	AwaitMemory, SourceLost bool
}

// A Result is the outcome of a session.
type Result struct {
	Outcome      migrate.Outcome
	Reason, Lost string
	DowntimeMS   float64
	PhasesMS     map[string]float64
	PostCopy     *migrate.PostCopy
}

// Decide carries a decision out. A source that is told to commit stays frozen until Dispose, and has no outcome yet.
func (t *Table) Decide(ctx context.Context, d Decision) (Result, error) {
	if err := d.Validate(); err != nil {
		return Result{}, err
	}
	commit, unknown := d.Decision == migrate.DecisionCommit, Result{Outcome: migrate.OutcomeUnknown}
	if !commit {
		t.bar(d.Attempt)
	}
	s, err := t.find(d.Attempt)
	if s == nil || err != nil {
		return unknown, err
	}
	e := s.state()
	if commit && d.Epoch != e.Epoch {
		if e.Phase == phaseReserved || e.Outcome == migrate.OutcomeReleased {
			// A delayed command has created this session after the host lost the decided attempt, as in a reboot.
			return unknown, s.supersede(ctx)
		}
		return unknown, status.Errorf(codes.FailedPrecondition, "COMMIT of epoch %d, but migration %s is in epoch %d here", d.Epoch, e.Migration, e.Epoch)
	}
	s.decide(d.Decision, d.Reason, d.AddressesIndex)
	if commit && e.Side == migrate.SideSource {
		return Result{}, nil
	}
	if err := s.await(ctx); err != nil {
		return unknown, err
	}
	if e = s.state(); commit && e.Outcome == migrate.OutcomeReleased { // the skeleton was removed before it could run
		e.Outcome = migrate.OutcomeNeverRan
	}
	if commit && e.Outcome == migrate.OutcomeNeverRan && len(e.Addresses) > 0 {
		if err := t.Addresses.GiveBack(d.AddressesIndex, e.Addresses); err != nil {
			return unknown, convert.Status(codes.Unavailable, err)
		}
	}
	memory, err := s.postCopyState(ctx, d)
	return Result{e.Outcome, e.Reason, e.Lost, e.DowntimeMS, e.PhasesMS, memory}, convert.Status(codes.Unavailable, err)
}

// Dispose kills the source's frozen copy. Its result has only Lost and PostCopy.
func (t *Table) Dispose(ctx context.Context, a Attempt, addressesIndex uint64, postCopyOver bool) (r Result, err error) {
	s, err := t.require(a)
	if err != nil {
		return r, err
	}
	if postCopyOver {
		s.postCopyOver.set()
	}
	if err = s.allowDisposal(addressesIndex); err == nil {
		err = s.await(ctx)
	}
	e := s.state()
	if r.Lost = e.Lost; e.PostCopy != nil {
		r.PostCopy = e.PostCopy.Result
	}
	return r, err
}

// Forget removes a finished session.
func (t *Table) Forget(a Attempt) error {
	s, err := t.require(a)
	if err != nil {
		return err
	}
	if e := s.state(); e.Phase != phaseOver {
		return status.Errorf(codes.FailedPrecondition, "migration %s has not finished: it is %s on the %s", e.Migration, e.Phase, e.Side)
	}
	return convert.Status(codes.Internal, s.forget())
}
