package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/balance"
	"github.com/pagurus-project/pagurus/coordinator/drain"
	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/coordinator/plan"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
)

// A document is an answer with a body.
type document[T any] struct{ Body T }

func answer[T any](body T, err error) (*document[T], error) {
	if err != nil {
		return nil, problemOf(err)
	}
	return &document[T]{body}, nil
}

// problemOf says in HTTP what went wrong. What has no words of its own is a
// leader that was lost on the way, which is worth another try.
func problemOf(err error) error {
	if problem, ok := errors.AsType[*api.Error](err); ok {
		return problem
	}
	if problem := problemOfAddress(err); problem != nil {
		return problem
	}
	if _, silent := errors.AsType[*fleet.SilentError](err); silent {
		return newProblem(http.StatusBadGateway, api.CodeUnreachable, err.Error())
	}
	switch {
	case errors.Is(err, replog.ErrGone):
		return newProblem(http.StatusGone, api.CodeEventsGone, err.Error()+": start a new stream and list the current state")
	case errors.Is(err, scheduler.ErrNoSuchMigration), errors.Is(err, scheduler.ErrNoSuchHost):
		return newProblem(http.StatusNotFound, api.CodeNotFound, err.Error())
	case errors.Is(err, scheduler.ErrTooLate):
		return newProblem(http.StatusConflict, api.CodeTooLate, err.Error())
	case errors.Is(err, scheduler.ErrNoPart), errors.Is(err, replog.ErrNoSnapshot):
		return invalid(err)
	case errors.Is(err, replog.ErrUnsettled):
		return newProblem(http.StatusConflict, api.CodeUnsettled, err.Error())
	case errors.Is(err, scheduler.ErrKeyReused):
		return newProblem(http.StatusConflict, api.CodeKeyReused, err.Error())
	case errors.Is(err, migrate.ErrOutOfPlace):
		return newProblem(http.StatusInternalServerError, api.CodeInternal, err.Error())
	}
	return newProblem(http.StatusServiceUnavailable, api.CodeNoLeader, err.Error())
}

func invalid(err error) error {
	return newProblem(http.StatusUnprocessableEntity, api.CodeInvalid, err.Error())
}

// one names a migration in a path.
type one struct {
	ID string `path:"id" maxLength:"64" doc:"Migration ID"`
}

func (s *Server) registerMigrations(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "move", Method: http.MethodPost, Path: "/v1/migrations", Summary: "Start a migration",
		Description: "Returns as soon as the migration is recorded. A refused migration also has an ID and a report.",
	}, func(ctx context.Context, in *struct {
		Key  string `header:"Idempotency-Key" maxLength:"200" doc:"Retries with the same key return the same migration"`
		Body api.MoveRequest
	},
	) (*document[migrate.Report], error) {
		b := in.Body
		move, err := requestOf(ctx, api.CheckRequest{PID: b.PID, Workload: b.Workload, WithWorkloads: b.WithWorkloads, From: b.From, To: b.To, Options: b.Options, Require: b.Require})
		if err != nil {
			return nil, err
		}
		if move.Key, move.Priority, move.Cause = cmp.Or(b.Key, in.Key), b.Priority, b.Cause; in.Key != "" && in.Key != move.Key {
			return nil, invalid(errors.New("the header and the body have different idempotency keys"))
		}
		if strings.HasPrefix(move.Key, drain.KeyPrefix) {
			return nil, invalid(fmt.Errorf("idempotency keys starting with %s are reserved for drains", drain.KeyPrefix))
		}
		if strings.HasPrefix(move.Key, balance.KeyPrefix) {
			return nil, invalid(fmt.Errorf("idempotency keys starting with %s are reserved for the balancer", balance.KeyPrefix))
		}
		if b.Priority > 0 && len(requesterOf(ctx).Scope.UIDs()) > 0 {
			return nil, requesterOf(ctx).forbidden("it is restricted to specific users and cannot set a priority above 0")
		}
		created, err := s.Planner.Move(ctx, move)
		note(ctx, "options", move.Options, logline.KeyMigration, created.ID)
		return answer(created, err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "migrations", Method: http.MethodGet, Path: "/v1/migrations", Summary: "List migrations, oldest first",
		Description: "Results are paginated: pass next as after to get the following page.",
	}, func(ctx context.Context, in *struct {
		State string `query:"state" doc:"Return only migrations in this state"`
		Host  string `query:"host" maxLength:"63" doc:"Return only migrations from or to this host"`
		PID   int    `query:"pid" minimum:"0" doc:"Return only migrations with this source PID"`
		After string `query:"after" maxLength:"64" doc:"Return only migrations after this ID"`
		Last  int    `query:"last" minimum:"0" maximum:"1000" doc:"Skip all but this many of the newest matching migrations; 0 skips none"`
		Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"1000" doc:"Maximum number of results"`
	},
	) (*document[api.Migrations], error) {
		filter := api.Filter{State: migrate.State(in.State), Host: in.Host, PID: in.PID}
		if filter.State != "" && !filter.State.Valid() {
			return nil, invalid(fmt.Errorf("%q is not a migration state", in.State))
		}
		list := api.Migrations{Migrations: []migrate.Report{}}
		who, size := requesterOf(ctx), 0
		matches := func(r *migrate.Report) bool { return r.ID > in.After && filter.Has(r) && who.sees(r) }
		if in.Last > 0 {
			in.After = max(in.After, idBeforeLast(in.Last, s.candidates(filter, in.After), matches))
		}
		for r := range s.candidates(filter, in.After) {
			if !matches(&r) {
				continue
			}
			if n := len(list.Migrations); n == in.Limit || size > pageBytes {
				list.Next = list.Migrations[n-1].ID
				break
			}
			r.PassedOn = s.Guests.PassedOn(r.ID)
			text, err := json.Marshal(r)
			if err != nil {
				return nil, err
			}
			size += len(text)
			list.Migrations = append(list.Migrations, who.shown(r))
		}
		return answer(list, nil)
	})

	huma.Register(a, huma.Operation{
		OperationID: "migration", Method: http.MethodGet, Path: "/v1/migrations/{id}", Summary: "Get a migration",
	}, func(ctx context.Context, in *one) (*document[migrate.Report], error) {
		return answer(s.migration(ctx, in.ID))
	})

	huma.Register(a, huma.Operation{
		OperationID: "cancel", Method: http.MethodPost, Path: "/v1/migrations/{id}/cancel", Summary: "Cancel a migration",
		Description: "The process keeps running on the source. Returns 409 too-late if the migration is already decided.",
	}, func(ctx context.Context, in *one) (*document[migrate.Report], error) {
		who := requesterOf(ctx)
		r, err := s.migration(ctx, in.ID)
		if err != nil {
			return nil, problemOf(err)
		}
		if err := who.mayUse(r.From, r.To); err != nil {
			return nil, err
		}
		r, err = s.Scheduler.Cancel(ctx, in.ID, who.name())
		return answer(who.shown(r), err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "fence", Method: http.MethodPost, Path: "/v1/migrations/{id}/fence",
		Summary: "Fence a permanently lost host",
		Description: "Finishes a decided migration without waiting for the host, which must be known to be down. If the host was to run " +
			"the process, the source resumes it. If the fenced host is in fact running the process, there will be two copies.",
	}, func(ctx context.Context, in *struct {
		ID   string `path:"id" maxLength:"64" doc:"Migration ID"`
		Body api.FenceRequest
	},
	) (*document[migrate.Report], error) {
		who := requesterOf(ctx)
		note(ctx, logline.KeyHost, in.Body.Host)
		r, _ := s.Scheduler.Migration(in.ID) // to fence says that there is none
		if err := who.mayManage("fence a host", in.Body.Host, r.From, r.To); err != nil {
			return nil, err
		}
		r, err := s.Scheduler.Fence(ctx, in.ID, in.Body.Host, who.name())
		return answer(who.shown(r), err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "watch", Method: http.MethodGet, Path: "/v1/migrations/{id}/watch", Summary: "Stream a migration's progress",
		Description: "Streams the report as server-sent events: immediately, after each change, and finally when cleanup is complete.",
		Responses:   textResponse("text/event-stream", "One Report object per event"),
	}, func(ctx context.Context, in *one) (*huma.StreamResponse, error) {
		if _, err := s.migration(ctx, in.ID); err != nil {
			return nil, problemOf(err)
		}
		return s.streaming(func(ctx context.Context, to eventStream) { s.sendReports(ctx, to, in.ID) })
	})

	huma.Register(a, huma.Operation{
		OperationID: "check", Method: http.MethodPost, Path: "/v1/check", Summary: "Check whether a process can be migrated",
		Description: "Runs the preflight checks on both hosts without changing anything. The process is stopped briefly.",
	}, func(ctx context.Context, in *struct{ Body api.CheckRequest }) (*document[migrate.Check], error) {
		check, err := requestOf(ctx, in.Body)
		if err != nil {
			return nil, err
		}
		return answer(s.Planner.Check(ctx, check))
	})
}

// pageBytes ends a page of migrations early. How long a report is, is up to its hosts, and clients read no more than api.MaxDocumentBytes.
const pageBytes = api.MaxDocumentBytes / 16

// candidates are migrations among which all are that a filter chooses behind an id. Those who poll for what is under way, or for one
// process, do not have reports made of the whole history.
func (s *Server) candidates(f api.Filter, after string) iter.Seq[migrate.Report] {
	if f.State != "" && !f.State.Final() {
		return slices.Values(s.Scheduler.Unsettled())
	}
	return s.Scheduler.Migrations(after, func(r *migrate.Record) bool {
		return f.Has(&migrate.Report{State: r.State, From: r.From, To: r.To, PID: r.PID})
	})
}

// idBeforeLast returns the ID that precedes the last n matching reports, or "" if there are at most n.
func idBeforeLast(n int, reports iter.Seq[migrate.Report], matches func(*migrate.Report) bool) string {
	ids := []string{""}
	var r migrate.Report // escapes, so it is shared by all iterations
	for r = range reports {
		if matches(&r) {
			ids = append(ids, r.ID)
		}
	}
	return ids[max(len(ids)-1-n, 0)]
}

// requestOf is what somebody asks about a process, if he may.
func requestOf(ctx context.Context, b api.CheckRequest) (r plan.Request, err error) {
	who := requesterOf(ctx)
	r = plan.Request{PID: b.PID, Workload: b.Workload, WithWorkloads: b.WithWorkloads, To: b.To, Require: b.Require, Among: who.hasHost, By: who.name()}
	if r.From, err = who.source(b.From); err != nil {
		return r, err
	}
	note(ctx, "pid", r.PID, "from", r.From, "to", r.To)
	if b.Workload != "" {
		if b.PID != 0 {
			return r, invalid(errors.New("pid must be 0 when workload is set"))
		}
		b.Options.Workloads = append([]string{b.Workload}, b.WithWorkloads...)
	} else if len(b.WithWorkloads) > 0 {
		return r, invalid(errors.New("with_workloads needs workload"))
	}
	if err := r.Require.Validate(); err != nil {
		return r, invalid(err)
	}
	r.Options, err = who.mayMove(r.From, r.To, b.Options)
	return r, err
}

// migration is one that the requester may see.
func (s *Server) migration(ctx context.Context, id string) (migrate.Report, error) {
	r, ok := s.Scheduler.Migration(id)
	if !ok || !requesterOf(ctx).sees(&r) {
		return migrate.Report{}, fmt.Errorf("%w: %s", scheduler.ErrNoSuchMigration, id)
	}
	r.PassedOn = s.Guests.PassedOn(id)
	return requesterOf(ctx).shown(r), nil
}

// streamInterval keeps the events of a busy migration to ten a second.
const streamInterval = 100 * time.Millisecond

// sendReports sends a migration's report whenever it has changed, until it is settled.
func (s *Server) sendReports(ctx context.Context, to eventStream, id string) {
	wake, stop := s.Scheduler.Watch(id)
	defer stop()
	keepAlive := time.NewTicker(api.KeepAlive)
	defer keepAlive.Stop()
	var last []byte
	for {
		s.Scheduler.GiveWay(ctx)
		r, ok := s.Scheduler.Migration(id)
		if !ok {
			return
		}
		data, err := json.Marshal(requesterOf(ctx).shown(r))
		if err != nil {
			return
		}
		if !bytes.Equal(data, last) && !to.send("data: %s\n\n", data) || r.Settled {
			return
		}
		last = data
		// What changes in the next moment goes out together.
		if !wait.Sleep(ctx, streamInterval) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-keepAlive.C:
			if !to.send(": still there\n\n") {
				return
			}
		}
	}
}
