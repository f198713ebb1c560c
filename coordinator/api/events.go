package api

import (
	"context"
	"fmt"
	"iter"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// An Event is one change of what the coordinators keep. It has the field of its kind, as that is after the change.
type Event struct {
	ID   uint64    `json:"id" doc:"Event ID, identical on all servers. IDs increase but may have gaps"`
	Kind EventKind `json:"kind" enum:"begin,alive,migration,address,labels,drain,policy,token,limits,hook,deliveries,balancing,servers,member"`
	Name string    `json:"name,omitempty" doc:"Name of the migration, address, host, policy or hook; NAME/ROLE for a member"`
	// Removed says that there is no such thing any more.
	Removed bool `json:"removed,omitempty"`

	// Migration is as the log has it: PREFLIGHT, FROZEN, PREPARED and progress are for [Client.Watch].
	Migration  *migrate.Report  `json:"migration,omitempty"`
	Address    *migrate.Address `json:"address,omitempty"`
	Labels     migrate.Labels   `json:"labels,omitempty"`
	Drain      *migrate.Drain   `json:"drain,omitempty"`
	Policy     *migrate.Policy  `json:"policy,omitempty"`
	Token      *Token           `json:"token,omitempty"`
	Limits     *migrate.Limits  `json:"limits,omitempty"`
	Hook       *migrate.Hook    `json:"hook,omitempty"`
	Deliveries *migrate.HookLog `json:"deliveries,omitempty"`
	Servers    []string         `json:"servers,omitempty" doc:"Names of the cluster's coordinators"`
	Balancing  *Balancing       `json:"balancing,omitempty"`
	Member     *Member          `json:"member,omitempty"`
}

// A Member is an agent or a coordinator as the leader knows it, who looks once a second. That one is dead is a hint, and no fence.
type Member struct {
	Name    string     `json:"name" doc:"Host name"`
	Role    trust.Role `json:"role" enum:"agent,coordinator"`
	Status  string     `json:"status" doc:"Gossip status: alive, dead or left"`
	Version string     `json:"version"`
	Leads   bool       `json:"leads,omitempty" doc:"Whether this member is the leader. The most recent event takes precedence"`
}

// EventKind is what an event is about. Later releases may have more.
type EventKind string

// The kinds of events. The first two tell no change, only how far the stream is.
const (
	EventBegin EventKind = "begin"
	EventAlive EventKind = "alive"

	EventMigration  EventKind = "migration"
	EventAddress    EventKind = "address"
	EventLabels     EventKind = "labels"
	EventDrain      EventKind = "drain"
	EventPolicy     EventKind = "policy"
	EventToken      EventKind = "token"
	EventLimits     EventKind = "limits"
	EventHook       EventKind = "hook"
	EventDeliveries EventKind = "deliveries"
	EventServers    EventKind = "servers"
	EventBalancing  EventKind = "balancing"
	EventMember     EventKind = "member"
)

// Events yields one EventBegin, and then each change behind the event of that id, once and in order, across changes of leaders; if after
// is nil, from now. An error is the last thing it yields; see CodeEventsGone.
func (c *Client) Events(ctx context.Context, after *uint64) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		last, begun := after, false
		path := func() string {
			if last == nil {
				return "/v1/events"
			}
			return fmt.Sprint("/v1/events?after=", *last)
		}
		err := follow(ctx, c, path, func(e Event) bool {
			last = &e.ID
			if e.Kind == EventAlive || e.Kind == EventBegin && begun {
				return true
			}
			begun = true
			return yield(e, nil)
		})
		if err != nil {
			yield(Event{}, err)
		}
	}
}
