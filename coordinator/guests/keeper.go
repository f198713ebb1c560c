// Package guests sees that hosts pass TCP connections at their own addresses on to where they
// live, while its server leads.
//
//	host-a has 10.77.0.1 ── passes on ──▶ host-b ── passes on ──▶ host-c, where they live
//	   └──────────────────── and soon ────────────────────────────▲
//
// What hosts say they pass on, and what lives on them, is all that is known of connections: the log
// only says whose word counts, and a host that does not answer is left as it is.
package guests

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

const (
	// lookEvery is how often hosts are asked.
	lookEvery = 2 * time.Second
	// askTimeout is how long one may take to answer.
	askTimeout = 2 * time.Second
	// missedAtMost is how many looks in a row have to find a connection nowhere before it has
	// ended: hosts are not asked at the same instant, and it may just be on its way.
	missedAtMost = 3
	// maxTo is how many addresses a connection is passed on to: one of each version of IP.
	maxTo = 2
)

// Log is the replicated log as the keeper needs it.
type Log interface {
	// Records are all migrations, oldest first.
	Records() []migrate.Record
}

// A Keeper does that. Its methods may be called from any goroutine.
type Keeper struct {
	log     Log
	agents  scheduler.Agents
	members func() []member.Member
	logger  *slog.Logger

	missed map[place]int // Lead's own

	mu     sync.Mutex
	passed map[string][]migrate.PassedOn // by migration, as of the last look
}

// A connection is named by its ends, as agents do it.
type connection struct{ local, remote string }

// A place is a host that passes a connection on.
type place struct {
	host string
	connection
}

// A view is what a host has said.
type view struct {
	addresses []string // the one first at which it is found
	own       map[string]bool
	guests    map[connection]bool
	passes    map[connection]pass
	groups    []*migratev1.Passed
	relayed   []*migratev1.Relayed
}

// A pass is how a connection is passed on.
type pass struct {
	migration string   // with which it has left
	to        []string // the host with these addresses
}

// has reports that the host says it has one of the addresses.
func (v view) has(addresses ...string) bool {
	return slices.ContainsFunc(addresses, func(a string) bool { return v.own[a] })
}

// New makes a keeper, which does nothing until Lead. The members are those that have said who they are.
func New(log Log, agents scheduler.Agents, members func() []member.Member, logger *slog.Logger) *Keeper {
	return &Keeper{log: log, agents: agents, members: members, logger: logger}
}

// PassedOn are connections of a migration that are passed on, as far as this server knows: it
// leads, or does not know any.
func (k *Keeper) PassedOn(migration string) []migrate.PassedOn {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.passed[migration])
}

// Lead looks again and again until ctx ends.
func (k *Keeper) Lead(ctx context.Context) {
	k.missed = make(map[place]int)
	defer k.note(nil)
	ticker := time.NewTicker(lookEvery)
	defer ticker.Stop()
	for {
		k.look(ctx)
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

func (k *Keeper) note(passed map[string][]migrate.PassedOn) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.passed = passed
}

// look asks all hosts once, and tells those that pass on what lives elsewhere by now.
func (k *Keeper) look(ctx context.Context) {
	agents := slices.DeleteFunc(k.members(), func(m member.Member) bool { return m.Role != trust.RoleAgent })
	views := k.ask(ctx, agents)
	var records []migrate.Record // the whole history, which tells only of what is passed on
	if slices.ContainsFunc(slices.Collect(maps.Values(views)), func(v view) bool { return len(v.groups)+len(v.relayed) > 0 }) {
		records = k.log.Records()
	}
	s := newSurvey(agents, views, records)
	k.note(s.passedOn())
	var telling sync.WaitGroup
	for host, orders := range k.judge(s) {
		telling.Go(func() { // one that takes its time holds up no other
			limited, cancel := context.WithTimeout(ctx, askTimeout)
			defer cancel()
			for to, connections := range orders {
				req := &migratev1.PassOnRequest{Connections: connections, Addresses: views[to].addresses}
				if err := k.tell(limited, host, req); err != nil && ctx.Err() == nil {
					k.logger.Warn("cannot redirect forwarded connections", "host", host, "to", to, logline.KeyError, scheduler.Message(err))
				}
			}
		})
	}
	telling.Wait()
}

// ask returns what those hosts say that answer.
func (k *Keeper) ask(ctx context.Context, agents []member.Member) map[string]view {
	var mu sync.Mutex
	var asking sync.WaitGroup
	views := make(map[string]view)
	for _, m := range agents {
		if m.Status != member.Alive {
			continue
		}
		asking.Go(func() {
			agent, err := k.agents.Agent(m.Name)
			if err != nil {
				return
			}
			ctx, cancel := context.WithTimeout(ctx, askTimeout)
			defer cancel()
			resp, err := agent.ListGuests(ctx, &migratev1.ListGuestsRequest{})
			if err != nil {
				return // it is asked again
			}
			mu.Lock()
			defer mu.Unlock()
			views[m.Name] = viewOf(resp)
		})
	}
	asking.Wait()
	return views
}

func viewOf(resp *migratev1.ListGuestsResponse) view {
	v := view{
		addresses: resp.GetAddresses(), own: map[string]bool{}, guests: map[connection]bool{}, passes: map[connection]pass{},
		groups: resp.GetPassed(), relayed: resp.GetRelayed(),
	}
	for _, a := range v.addresses {
		v.own[a] = true
	}
	for _, c := range resp.GetGuests() {
		v.guests[connection{c.GetLocal(), c.GetRemote()}] = true
	}
	for _, p := range resp.GetPassed() {
		p.To = p.GetTo()[:min(len(p.GetTo()), maxTo)]
		for _, c := range p.GetConnections() {
			v.passes[connection{c.GetLocal(), c.GetRemote()}] = pass{p.GetMigration(), p.GetTo()}
		}
	}
	return v
}

func (k *Keeper) tell(ctx context.Context, host string, req *migratev1.PassOnRequest) error {
	agent, err := k.agents.Agent(host)
	if err != nil {
		return err
	}
	_, err = agent.PassOn(ctx, req)
	return err
}

// passedOn is what people are told of it.
func (s *survey) passedOn() map[string][]migrate.PassedOn {
	const unknown = "a host that does not answer"
	all := make(map[string][]migrate.PassedOn)
	add := func(migration, host, to string, connections, streams int) {
		if !s.left(host, migration) {
			return
		}
		if _, answered := s.views[to]; !answered {
			to = unknown
		}
		list := all[migration]
		same := func(other migrate.PassedOn) bool { return other.Host == host && other.To == to }
		i := slices.IndexFunc(list, same)
		if i < 0 {
			list, i = append(list, migrate.PassedOn{Host: host, To: to}), len(list)
		}
		list[i].Connections += connections
		list[i].Streams += streams
		all[migration] = list
	}
	for _, host := range slices.Sorted(maps.Keys(s.views)) {
		for _, p := range s.views[host].groups {
			add(p.GetMigration(), host, s.receiver(s.route(host, p.GetMigration()), p.GetTo()), len(p.GetConnections()), 0)
		}
		for _, r := range s.views[host].relayed {
			add(r.GetMigration(), host, r.GetTo(), 0, int(r.GetStreams()))
		}
	}
	return all
}

// judge says which host is to pass which connections on to which other one instead; to none
// those that have come to their end, or that nobody sends there any more.
func (k *Keeper) judge(s *survey) map[string]map[string][]*migratev1.Connection {
	orders := make(map[string]map[string][]*migratev1.Connection)
	missed := make(map[place]int)
	for host, v := range s.views {
		for c := range v.passes {
			at := place{host, c}
			to, end, nowhere := s.next(at)
			if nowhere {
				missed[at] = k.missed[at] + 1
				end = missed[at] >= missedAtMost
			}
			if to == "" && !end {
				continue
			}
			if orders[host] == nil {
				orders[host] = make(map[string][]*migratev1.Connection)
			}
			orders[host][to] = append(orders[host][to], &migratev1.Connection{Local: c.local, Remote: c.remote})
		}
	}
	k.missed = missed
	return orders
}
