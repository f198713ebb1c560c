package scheduler

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// Errors of requests.
var (
	ErrNoSuchMigration = errors.New("no such migration")
	ErrTooLate         = errors.New("too late")
	ErrNoPart          = errors.New("the host is neither source nor destination")
	ErrKeyReused       = errors.New("the idempotency key belongs to another request")
)

// A Move is a request to move a process.
type Move struct {
	PID     int
	From    string
	To      string
	Options migrate.Options
	Key     string // requests with the same one are the same request
	By      string // who makes it
	Terms   migrate.Terms
	// Blockers are what is known to stand in the way: it is refused at once.
	Blockers []migrate.Finding
	// Digest tells the request from others that have its key by mistake. If it is empty, PID, From, To and Options do.
	Digest string
}

// DigestOf is that of a request, which has to be JSON.
func DigestOf(request ...any) string {
	text, _ := json.Marshal(request)
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:16])
}

// Create writes down a migration and returns it; what follows is the worker's.
func (s *Scheduler) Create(ctx context.Context, m Move) (migrate.Report, error) {
	ctx, stop, err := s.WhileLeading(ctx)
	if err != nil {
		return migrate.Report{}, err
	}
	defer stop()
	at := now()
	created := migrate.Created{
		ID: newID(at), Key: m.Key, By: m.By, PID: m.PID, From: m.From, To: m.To, Options: m.Options.WithDefaults(), At: at,
		Terms: m.Terms, Blockers: m.Blockers, Digest: cmp.Or(m.Digest, DigestOf(m.PID, m.From, m.To, m.Options.WithDefaults())),
	}
	r, err := s.write(ctx, created.ID, created)
	if err != nil {
		return migrate.Report{}, fmt.Errorf("recording the migration: %w", err)
	}
	same := r.Digest == created.Digest
	if r.Digest == "" { // of an earlier release
		same = r.PID == m.PID && r.From == m.From && r.To == m.To && r.Options.Equal(created.Options)
	}
	if !same {
		return migrate.Report{}, fmt.Errorf("%w (migration %s)", ErrKeyReused, r.ID)
	}
	return s.overlay(r), nil
}

// Knows reports whether there is a migration with this idempotency key.
func (s *Scheduler) Knows(key string) bool {
	_, known := s.log.ByKey(key)
	return known
}

// CancelledBy begins the reason of a migration that was cancelled.
const CancelledBy = "cancelled by "

// Cancel aborts a migration unless there is a decision. Repeated, it succeeds
// again if the decision is its own.
func (s *Scheduler) Cancel(ctx context.Context, id, who string) (migrate.Report, error) {
	ctx, stop, err := s.WhileLeading(ctx)
	if err != nil {
		return migrate.Report{}, err
	}
	defer stop()
	abort := migrate.Attempt{}.Abort(CancelledBy + who)
	if w, err := s.worker(id); err == nil && w != nil {
		abort.Measured = w.known().Measured
	}
	abort.At = now()
	r, err := s.propose(ctx, id, abort)
	if err != nil {
		return migrate.Report{}, err
	}
	if r.Revoked != nil {
		if r, err = s.await(ctx, id, func(r migrate.Record) bool { return r.Revoked == nil }); err != nil {
			return s.overlay(r), fmt.Errorf("waiting for %s or %s to confirm the cancellation: %w", r.From, r.To, err)
		}
	}
	if r.State != migrate.StateAborted || !strings.HasPrefix(r.Reason, abort.Reason) {
		return s.overlay(r), fmt.Errorf("%w: migration %s is %s", ErrTooLate, id, r.State)
	}
	return s.overlay(r), nil
}

// Fence takes somebody's word that a host is lost for good, which a migration that is decided waits for. If it was to run the
// process, the source does.
func (s *Scheduler) Fence(ctx context.Context, id, host, who string) (migrate.Report, error) {
	ctx, stop, err := s.WhileLeading(ctx)
	if err != nil {
		return migrate.Report{}, err
	}
	defer stop()
	r, known := s.log.Record(id)
	if known && host != r.From && host != r.To {
		return s.overlay(r), fmt.Errorf("%w: %s in migration %s", ErrNoPart, host, id)
	}
	source := host == r.From && (host != r.To || r.Target != migrate.OutcomeOpen) // a host that is both is fenced twice
	r, err = s.propose(ctx, id, migrate.Fenced{Source: source, By: who, At: now()})
	if errors.Is(err, migrate.ErrOutOfPlace) {
		return s.overlay(r), fmt.Errorf("%w: migration %s is %s and is not waiting for %s", ErrTooLate, id, r.State, host)
	}
	if err != nil {
		return migrate.Report{}, err
	}
	return s.overlay(r), nil
}

// propose writes an event of a migration that has to be there.
func (s *Scheduler) propose(ctx context.Context, id string, event migrate.Event) (migrate.Record, error) {
	if _, ok := s.log.Record(id); !ok {
		return migrate.Record{}, fmt.Errorf("%w: %s", ErrNoSuchMigration, id)
	}
	r, err := s.write(ctx, id, event)
	if err != nil {
		return r, fmt.Errorf("writing to the Raft log: %w", err)
	}
	return r, nil
}

// WhileLeading returns a context that ends with ctx or when this server stops
// to lead.
func (s *Scheduler) WhileLeading(ctx context.Context) (context.Context, context.CancelFunc, error) {
	leading, err := s.Leading()
	if err != nil {
		return nil, nil, err
	}
	ctx, stop := Within(ctx, leading)
	return ctx, stop, nil
}

// Within returns a context that ends with either of two. stop has to be called.
func Within(ctx, other context.Context) (_ context.Context, stop context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	release := context.AfterFunc(other, cancel)
	return ctx, func() { release(); cancel() }
}
