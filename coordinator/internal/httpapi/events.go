package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"strconv"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/internal/wait"
)

// An eventStream is server-sent events (WHATWG HTML, section 9.2).
type eventStream struct{ w http.ResponseWriter }

// send reports whether the client is still there.
func (s eventStream) send(format string, args ...any) bool {
	return s.write(format, args...) && s.flush()
}

// write is send for what may wait for a flush.
func (s eventStream) write(format string, args ...any) bool {
	_, err := fmt.Fprintf(s.w, format, args...)
	return err == nil
}

func (s eventStream) flush() bool { return http.NewResponseController(s.w).Flush() == nil }

// streaming answers with what f sends. Its context ends when the client goes, or this server no longer leads: the client then asks the
// next leader.
func (s *Server) streaming(f func(context.Context, eventStream)) (*huma.StreamResponse, error) {
	leading, err := s.Scheduler.Leading()
	if err != nil {
		return nil, problemOf(err)
	}
	return &huma.StreamResponse{Body: func(c huma.Context) {
		c.SetHeader("Content-Type", "text/event-stream")
		c.SetHeader("Cache-Control", "no-store")
		ctx, stop := scheduler.Within(c.Context(), leading)
		defer stop()
		f(ctx, eventStream{c.BodyWriter().(http.ResponseWriter)})
	}}, nil
}

// textResponse describes an answer that is no JSON.
func textResponse(kind, description string) map[string]*huma.Response {
	return map[string]*huma.Response{"200": {
		Description: description, Content: map[string]*huma.MediaType{kind: {Schema: &huma.Schema{Type: huma.TypeString}}},
	}}
}

func (s *Server) registerEvents(a huma.API) {
	a.OpenAPI().Components.Schemas.Schema(reflect.TypeFor[api.Event](), true, "") // which no JSON answer brings into the description
	huma.Register(a, huma.Operation{
		OperationID: "events", Method: http.MethodGet, Path: "/v1/events", Summary: "Stream cluster events",
		Description: "Streams Event objects as server-sent events, once and in order, for every change to migrations, service addresses, labels, policies, " +
			"limits, balancing, drains, hooks, deliveries, tokens, servers, membership and leadership. The first event has the kind begin and marks the starting point; list the current state after receiving it. " +
			"IDs are identical on all servers. 410 events-gone means that the server cannot resume from the given ID: start a new stream and list the state again.",
		Responses: textResponse("text/event-stream", "One Event object per event"),
	}, func(ctx context.Context, in *struct {
		After string `query:"after" pattern:"^[0-9]{1,19}$" patternDescription:"the id of an event" doc:"Resume after this event ID. If omitted, only new events are sent"`
		Last  string `header:"Last-Event-ID" pattern:"^[0-9]{1,19}$" patternDescription:"the id of an event" doc:"Resume after this event ID; takes precedence over the after parameter"`
	},
	) (*huma.StreamResponse, error) {
		after, _ := s.Log.Latest()
		if id := cmp.Or(in.Last, in.After); id != "" {
			after, _ = strconv.ParseUint(id, 10, 64) // it has the pattern
		}
		if _, _, err := s.Log.Changes(after); err != nil {
			return nil, problemOf(err)
		}
		return s.streaming(func(ctx context.Context, to eventStream) { s.sendEvents(ctx, to, after) })
	})
}

func (s *Server) sendEvents(ctx context.Context, to eventStream, after uint64) {
	send := func(e api.Event) bool {
		data, err := json.Marshal(e)
		return err == nil && to.write("id: %d\ndata: %s\n\n", e.ID, data)
	}
	who, keepAlive := requesterOf(ctx), time.Tick(api.KeepAlive)
	for ok := send(api.Event{ID: after, Kind: api.EventBegin}); ok; {
		s.Scheduler.GiveWay(ctx)
		changes, more, err := s.Log.Changes(after)
		if err != nil {
			return // he is too slow, and is told so when he asks again
		}
		for _, c := range changes {
			if e, his := s.eventOf(who, c); his && !send(e) {
				return
			}
			after = c.Index
		}
		// What changes in the next moment goes out together.
		if !to.flush() || !wait.Sleep(ctx, streamInterval) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-more:
		case <-keepAlive: // with an id, or who sees little would fall behind what is kept
			ok = send(api.Event{ID: after, Kind: api.EventAlive})
		}
	}
}

// eventOf also reports whether it is any of his business.
func (s *Server) eventOf(who requester, c replog.Change) (e api.Event, his bool) {
	e = api.Event{ID: c.Index, Removed: c.Removed}
	switch {
	case c.Record != nil:
		e.Kind, e.Name, e.Migration = api.EventMigration, c.Record.ID, new(who.shown(c.Record.Report()))
		return e, who.sees(e.Migration)
	case c.Address != nil:
		e.Kind, e.Name, e.Address = api.EventAddress, c.Address.Prefix.Addr().String(), c.Address
		return e, who.hasHost(c.Address.Host)
	case c.Servers != nil:
		for _, server := range c.Servers {
			e.Servers = append(e.Servers, server.Name)
		}
		e.Kind = api.EventServers
		return e, true // as the status shows them
	}
	e.Kind, e.Name = api.EventKind(c.Setting.Kind), c.Setting.Name
	switch e.Kind {
	case api.EventLabels:
		e.Labels, _ = s.Settings.Labels.Of(*c.Setting)
		return e, who.hasHost(e.Name)
	case api.EventDrain:
		e.Drain = present(s.Settings.Drains.Of(*c.Setting))
		return e, who.seesDrain(e.Name)
	case api.EventToken:
		e.Token = present(s.Tokens.Of(*c.Setting))
		return e, who.mayManageAll("") == nil
	case api.EventPolicy:
		e.Policy = present(s.Settings.Policies.Of(*c.Setting))
	case api.EventLimits:
		e.Limits = present(s.Settings.Limits.Of(*c.Setting))
	case api.EventHook:
		h, there := s.Settings.Hooks.Of(*c.Setting)
		e.Hook = present(told(h), there)
		return e, who.maySeeHooks() == nil
	case api.EventDeliveries:
		e.Deliveries = present(s.Settings.HookLogs.Of(*c.Setting))
		return e, who.maySeeHooks() == nil
	case api.EventBalancing:
		e.Balancing = present(s.Settings.Balancing.Of(*c.Setting))
	case api.EventMember:
		e.Member = present(s.Settings.Members.Of(*c.Setting))
		return e, true // as the status shows them
	default: // a receipt, or of a later release
		return e, false
	}
	return e, who.maySeeRules() == nil
}

func present[T any](value T, ok bool) *T {
	if !ok {
		return nil
	}
	return &value
}
