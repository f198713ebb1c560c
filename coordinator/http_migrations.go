package coordinator

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/logline"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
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
	switch {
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
	ID string `path:"id" maxLength:"64" doc:"of the migration"`
}

func (s *Server) registerMigrations(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "move", Method: http.MethodPost, Path: "/v1/migrations", Summary: "Move a process",
		Description: "Answers as soon as the migration is written down. One that is refused has an ID and a report too.",
	}, func(ctx context.Context, in *struct {
		Key  string `header:"Idempotency-Key" maxLength:"200" doc:"requests with the same key are the same request"`
		Body api.MoveRequest
	},
	) (*document[migrate.Report], error) {
		who := requesterOf(ctx)
		from, err := who.source(in.Body.From)
		if err != nil {
			return nil, err
		}
		note(ctx, "pid", in.Body.PID, "from", from, "to", in.Body.To)
		move := scheduler.Move{PID: in.Body.PID, From: from, To: in.Body.To, Key: in.Body.Key, By: who.name()}
		if move.Key == "" {
			move.Key = in.Key
		} else if in.Key != "" && in.Key != move.Key {
			return nil, invalid(errors.New("the header and the body have different idempotency keys"))
		}
		if move.Options, err = who.mayMove(move.From, move.To, in.Body.Options); err != nil {
			return nil, err
		}
		if err := s.needRoom(); err != nil && !s.scheduler.Knows(move.Key) {
			return nil, err
		}
		created, err := s.scheduler.Create(ctx, move)
		note(ctx, "options", move.Options, logline.KeyMigration, created.ID)
		return answer(created, err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "migrations", Method: http.MethodGet, Path: "/v1/migrations", Summary: "All migrations, oldest first",
	}, func(ctx context.Context, in *struct {
		State string `query:"state" doc:"only those in this state"`
	},
	) (*document[api.Migrations], error) {
		state := migrate.State(in.State)
		if state != "" && !state.Valid() {
			return nil, invalid(fmt.Errorf("%q is not a state of a migration", in.State))
		}
		list := api.Migrations{Migrations: []migrate.Report{}}
		who := requesterOf(ctx)
		for _, r := range s.scheduler.Migrations() {
			if (state == "" || r.State == state) && who.sees(&r) {
				r.PassedOn = s.guests.PassedOn(r.ID)
				list.Migrations = append(list.Migrations, r)
			}
		}
		return answer(list, nil)
	})

	huma.Register(a, huma.Operation{
		OperationID: "migration", Method: http.MethodGet, Path: "/v1/migrations/{id}", Summary: "One migration",
	}, func(ctx context.Context, in *one) (*document[migrate.Report], error) {
		return answer(s.migration(ctx, in.ID))
	})

	huma.Register(a, huma.Operation{
		OperationID: "cancel", Method: http.MethodPost, Path: "/v1/migrations/{id}/cancel", Summary: "Cancel a migration",
		Description: "The process goes on at the source. Once there is a decision the answer is 409 too-late.",
	}, func(ctx context.Context, in *one) (*document[migrate.Report], error) {
		who := requesterOf(ctx)
		r, err := s.migration(ctx, in.ID)
		if err != nil {
			return nil, problemOf(err)
		}
		if err := who.mayUse(r.From, r.To); err != nil {
			return nil, err
		}
		return answer(s.scheduler.Cancel(ctx, in.ID, who.name()))
	})

	huma.Register(a, huma.Operation{
		OperationID: "fence", Method: http.MethodPost, Path: "/v1/migrations/{id}/fence",
		Summary: "Vouch that a host is lost for good",
		Description: "For a migration that is decided and awaits that host, which is off, for instance: it ends without. If the host was to run " +
			"the process, the source does again. Should the host run it all the same, there are two of it after that.",
	}, func(ctx context.Context, in *struct {
		ID   string `path:"id" maxLength:"64" doc:"of the migration"`
		Body api.FenceRequest
	},
	) (*document[migrate.Report], error) {
		who := requesterOf(ctx)
		note(ctx, logline.KeyHost, in.Body.Host)
		r, _ := s.scheduler.Migration(in.ID) // to fence says that there is none
		if err := who.mayManage("vouch for a host", in.Body.Host, r.From, r.To); err != nil {
			return nil, err
		}
		return answer(s.scheduler.Fence(ctx, in.ID, in.Body.Host, who.name()))
	})

	huma.Register(a, huma.Operation{
		OperationID: "watch", Method: http.MethodGet, Path: "/v1/migrations/{id}/watch", Summary: "Follow a migration",
		Description: "Server-sent events, each with the report as data: at once, after each change, and at the end the settled one.",
		Responses: map[string]*huma.Response{"200": {
			Description: "a report an event",
			Content:     map[string]*huma.MediaType{"text/event-stream": {Schema: &huma.Schema{Type: huma.TypeString}}},
		}},
	}, func(ctx context.Context, in *one) (*huma.StreamResponse, error) {
		if _, err := s.migration(ctx, in.ID); err != nil {
			return nil, problemOf(err)
		}
		return &huma.StreamResponse{Body: func(c huma.Context) {
			c.SetHeader("Content-Type", "text/event-stream")
			c.SetHeader("Cache-Control", "no-store")
			s.stream(c.Context(), in.ID, c.BodyWriter().(http.ResponseWriter))
		}}, nil
	})

	huma.Register(a, huma.Operation{
		OperationID: "check", Method: http.MethodPost, Path: "/v1/check", Summary: "Whether a process could move",
		Description: "Looks at both hosts and leaves nothing behind.",
	}, func(ctx context.Context, in *struct{ Body api.CheckRequest }) (*document[migrate.Check], error) {
		who := requesterOf(ctx)
		from, err := who.source(in.Body.From)
		if err != nil {
			return nil, err
		}
		note(ctx, "pid", in.Body.PID, "from", from, "to", in.Body.To)
		options, err := who.mayMove(from, in.Body.To, in.Body.Options)
		if err != nil {
			return nil, err
		}
		return answer(s.scheduler.Check(ctx, in.Body.PID, from, in.Body.To, options.WithDefaults()))
	})
}

// migration is one that the requester may see.
func (s *Server) migration(ctx context.Context, id string) (migrate.Report, error) {
	r, ok := s.scheduler.Migration(id)
	if !ok || !requesterOf(ctx).sees(&r) {
		return migrate.Report{}, fmt.Errorf("%w: %s", scheduler.ErrNoSuchMigration, id)
	}
	r.PassedOn = s.guests.PassedOn(id)
	return r, nil
}

const (
	// streamInterval keeps the events of a busy migration to ten a second.
	streamInterval = 100 * time.Millisecond
	// A client that does not read for so long is gone.
	writeTimeout = 10 * time.Second
)

// stream writes a migration's report whenever it has changed, until it is
// settled, the client goes, or this server no longer leads: the client then
// asks the next leader.
func (s *Server) stream(ctx context.Context, id string, w http.ResponseWriter) {
	leading, err := s.scheduler.Leading()
	if err != nil {
		return
	}
	wake, stop := s.scheduler.Watch(id)
	defer stop()
	keepAlive := time.NewTicker(api.KeepAlive)
	defer keepAlive.Stop()
	control := http.NewResponseController(w)
	send := func(format string, args ...any) bool {
		_ = control.SetWriteDeadline(time.Now().Add(writeTimeout))
		_, err := fmt.Fprintf(w, format, args...)
		return err == nil && control.Flush() == nil
	}
	var last []byte
	for {
		r, ok := s.scheduler.Migration(id)
		if !ok {
			return
		}
		data, err := json.Marshal(r)
		if err != nil {
			return
		}
		if !bytes.Equal(data, last) && !send("data: %s\n\n", data) || r.Settled {
			return
		}
		last = data
		// What changes in the next moment goes out together.
		if !await(ctx, nil, streamInterval) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-leading.Done():
			return
		case <-wake:
		case <-keepAlive.C:
			if !send(": still there\n\n") {
				return
			}
		}
	}
}
