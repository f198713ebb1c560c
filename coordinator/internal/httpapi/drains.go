package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

func (s *Server) registerDrains(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "drains", Method: http.MethodGet, Path: "/v1/drains", Summary: "List drains",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Drains], error) {
		who := requesterOf(ctx)
		all := slices.DeleteFunc(s.Settings.Drains.All(), func(d migrate.Drain) bool { return !who.seesDrain(d.Host) })
		var wg sync.WaitGroup
		for i, d := range all {
			wg.Go(func() { all[i] = s.Drains.WithRemaining(ctx, d) })
		}
		wg.Wait()
		return answer(api.Drains{Drains: all}, nil)
	})

	huma.Register(a, huma.Operation{
		OperationID: "drain", Method: http.MethodGet, Path: "/v1/drains/{host}", Summary: "Get a drain, and whether its host is safe to reboot",
	}, func(ctx context.Context, in *onHost) (*document[migrate.Drain], error) {
		d, there := s.Settings.Drains.Find(in.Host)
		if !there || !requesterOf(ctx).seesDrain(in.Host) {
			return nil, newProblem(http.StatusNotFound, api.CodeNotFound, in.Host+" is not drained")
		}
		return answer(requesterOf(ctx).forLegacyClient(s.Drains.WithFindings(s.Drains.WithRemaining(ctx, d))), nil)
	})

	huma.Register(a, huma.Operation{
		OperationID: "begin-drain", Method: http.MethodPut, Path: "/v1/drains/{host}", Summary: "Drain a host",
		Description: "Marks the host unschedulable and migrates its processes. Returns once the drain is recorded. " +
			"A running drain adopts the new settings; a finished one retries the trees that stayed.",
	}, func(ctx context.Context, in *struct {
		Host string `path:"host" maxLength:"63" doc:"Host name"`
		Body api.DrainRequest
	},
	) (*document[migrate.Drain], error) {
		if note(ctx, "drain", in.Body); len(in.Body.Policies) > 0 {
			return nil, invalid(errors.New("only a plan takes policies; store them first"))
		}
		d, err := drainOf(requesterOf(ctx), in.Host, in.Body)
		for _, to := range in.Body.To {
			err = cmp.Or(err, s.Fleet.Has(to))
		}
		if err := cmp.Or(err, s.NeedRoom()); err != nil {
			return nil, problemOf(err)
		}
		return answer(s.Drains.Begin(ctx, d))
	})

	huma.Register(a, huma.Operation{
		OperationID: "plan-drain", Method: http.MethodPost, Path: "/v1/drains/{host}/plan", Summary: "Show what a drain would do with each tree",
		Description: "Changes nothing and touches no process. Check each tree with its options to find out whether it can migrate.",
	}, func(ctx context.Context, in *struct {
		Host string `path:"host" maxLength:"63" doc:"Host name"`
		Body api.DrainRequest
	},
	) (*document[api.DrainPlan], error) {
		d, err := drainOf(requesterOf(ctx), in.Host, in.Body)
		if err != nil {
			return nil, err
		}
		for _, p := range in.Body.Policies {
			if err := p.Validate(); err != nil {
				return nil, invalid(err)
			}
		}
		trees, surveyed, err := s.Drains.PlanWith(ctx, d, in.Body.Policies)
		return answer(api.DrainPlan{Trees: trees, Surveyed: surveyed, Warnings: s.Drains.Warnings(d), TakesPolicies: true}, err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "undrain", Method: http.MethodDelete, Path: "/v1/drains/{host}", Summary: "Make a host schedulable again",
		Description: "Cancels the drain's migrations and returns its last state. Migrated processes stay where they are, and are listed in departures. " +
			"The id is empty if the host was not drained.",
	}, func(ctx context.Context, in *struct {
		Host string `path:"host" maxLength:"63" doc:"Host name"`
		Key  string `header:"Idempotency-Key" maxLength:"200" doc:"A retry with the same key returns the same response"`
	},
	) (*document[migrate.Drain], error) {
		who, receipt := requesterOf(ctx), receiptOf[migrate.Drain](ctx, s, "drain", in.Host, in.Key)
		if err := who.mayManage("undrain a host", in.Host); err != nil {
			return nil, err
		}
		now, _ := s.Settings.Drains.Find(in.Host)
		if was, repeated := receipt.read(); repeated && was.ID != now.ID {
			return answer(was, nil)
		}
		return answer(s.Drains.Undo(ctx, in.Host, who.name(), receipt.write))
	})
}

// drainOf is the drain that somebody asks for, if he may.
func drainOf(who requester, host string, r api.DrainRequest) (migrate.Drain, error) {
	d := migrate.Drain{
		Host: host, By: who.name(), State: migrate.DrainRunning, MaxParallel: cmp.Or(r.MaxParallel, api.DefaultDrainParallel),
		To: r.To, Require: r.Require, Priority: r.Priority, Options: r.Options, Wait: r.Wait, KeepBoot: r.KeepBoot,
	}
	if err := who.mayManage("drain a host", append([]string{host}, r.To...)...); err != nil {
		return d, err
	}
	errs := []error{r.Options.Validate(), r.Require.Validate()}
	for _, to := range r.To { // not patterns, which could be wider than his own
		errs = append(errs, trust.Identity{Role: trust.RoleAgent, Name: to}.Validate())
	}
	if r.Options.Rehearse || len(r.Options.WithAddresses) > 0 {
		errs = append(errs, errors.New("a drain does not accept the options rehearse and with_addresses"))
	}
	if r.KeepBoot && r.Options.TransferBoot {
		errs = append(errs, errors.New("keep_boot contradicts the option transfer_boot"))
	}
	if len(r.Options.With) > 0 {
		errs = append(errs, errors.New("a drain does not accept the option with"))
	}
	if err := errors.Join(errs...); err != nil {
		return d, invalid(err)
	}
	if len(d.To) == 0 {
		d.To = who.Scope.Hosts()
	}
	if r.Within > 0 {
		d.Deadline = time.Now().Add(r.Within).UTC()
	}
	if r.MarkOnly {
		d.State = migrate.DrainMarked
	}
	return d, nil
}
