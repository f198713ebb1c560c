package httpapi

import (
	"context"
	"fmt"
	"net/http"
	"reflect"
	"slices"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
)

// maxHooks bounds what one migration can have to call, and its log.
const maxHooks = 500

func (s *Server) registerHooks(a huma.API) {
	a.OpenAPI().Components.Schemas.Schema(reflect.TypeFor[migrate.HookCall](), true, "") // which no answer brings into the description
	a.OpenAPI().Components.Schemas.Schema(reflect.TypeFor[migrate.AddressCall](), true, "")
	huma.Register(a, huma.Operation{
		OperationID: "hooks", Method: http.MethodGet, Path: "/v1/hooks", Summary: "List hooks, without their secrets",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Hooks], error) {
		all := s.Settings.Hooks.All()
		for i := range all {
			all[i] = told(all[i])
		}
		return answer(api.Hooks{Hooks: all}, requesterOf(ctx).maySeeHooks())
	})

	huma.Register(a, huma.Operation{
		OperationID: "set-hook", Method: http.MethodPut, Path: "/v1/hooks/{name}", Summary: "Set a hook",
		Description: "Creates or replaces a hook. It receives a HookCall for migrations that start afterwards; an address hook receives an AddressCall. " +
			"Webhooks are signed according to Standard Webhooks and return 2xx, or 409 with a reason to veto. Programs exit with 0, or print a reason and exit with 77.",
	}, func(ctx context.Context, in *struct {
		Name string `path:"name" maxLength:"63"`
		Body migrate.Hook
	},
	) (*document[migrate.Hook], error) {
		note(ctx, "hook", told(in.Body))
		if err := requesterOf(ctx).mayManageAll("set a hook"); err != nil {
			return nil, err
		}
		h := in.Body.WithDefaults()
		if h.Name != "" && h.Name != in.Name {
			return nil, invalid(fmt.Errorf("the hook is named %s in the path but %.70q in the body", in.Name, h.Name))
		}
		h.Name = in.Name
		if err := h.Validate(); err != nil {
			return nil, invalid(err)
		}
		if !s.Settings.Hooks.Has(h.Name) && len(s.Settings.Hooks.Names()) >= maxHooks {
			return nil, invalid(fmt.Errorf("the limit of %d hooks is reached", maxHooks))
		}
		return answer(told(h), s.Settings.Hooks.Put(ctx, h.Name, h))
	})

	huma.Register(a, huma.Operation{
		OperationID: "remove-hook", Method: http.MethodDelete, Path: "/v1/hooks/{name}", Summary: "Remove a hook",
		Description: "Also stops calls for migrations in progress. Returns the removed hook.",
	}, func(ctx context.Context, in *removing) (*document[migrate.Hook], error) {
		if err := requesterOf(ctx).mayManageAll("remove a hook"); err != nil {
			return nil, err
		}
		return removeSetting(ctx, s, "hook", in, func(name string) (migrate.Hook, bool) {
			h, there := s.Settings.Hooks.Find(name)
			return told(h), there
		}, s.Settings.Hooks.Remove)
	})

	huma.Register(a, huma.Operation{
		OperationID: "deliveries", Method: http.MethodGet, Path: "/v1/deliveries", Summary: "List hook deliveries",
		Description: "Covers the last 1,000 migrations that had hooks, newest first.",
	}, func(ctx context.Context, in *struct {
		Migration string `query:"migration" maxLength:"64" doc:"Filter by migration ID"`
		Hook      string `query:"hook" maxLength:"63" doc:"Filter by hook name"`
		Limit     int    `query:"limit" minimum:"1" maximum:"1000" default:"20" doc:"Maximum number of migrations"`
	},
	) (*document[api.Deliveries], error) {
		if err := requesterOf(ctx).maySeeHooks(); err != nil {
			return nil, err
		}
		if _, known := s.Log.Record(in.Migration); !known && in.Migration != "" && !s.Settings.HookLogs.Has(in.Migration) {
			return nil, problemOf(fmt.Errorf("%w: %s", scheduler.ErrNoSuchMigration, in.Migration))
		}
		return answer(api.Deliveries{Migrations: s.deliveries(in.Migration, in.Hook, in.Limit)}, nil)
	})
}

func (s *Server) deliveries(migration, hook string, limit int) []migrate.HookLog {
	ids := []string{migration}
	if migration == "" {
		ids = s.Settings.HookLogs.Names()
	}
	all := []migrate.HookLog{}
	for _, id := range slices.Backward(ids) {
		if l, there := s.Hooks.Log(id); there && (hook == "" || slices.Contains(l.Hooks, hook)) {
			l.Deliveries = slices.DeleteFunc(l.Deliveries, func(d migrate.Delivery) bool { return hook != "" && d.Hook != hook })
			if all = append(all, l); len(all) == limit {
				break
			}
		}
	}
	return all
}

// told is a hook as anybody gets to see it.
func told(h migrate.Hook) migrate.Hook {
	h.Secret = ""
	return h
}

// maySeeHooks reports who may not: they tell of all hosts and users.
func (r requester) maySeeHooks() error {
	if !r.seesAll() {
		return r.forbidden("viewing hooks requires access to all hosts and users")
	}
	return nil
}
