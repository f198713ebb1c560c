package guests

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/migrate"
)

// A survey is one look at all hosts. Any of them may lie, so none is believed about a connection unless that was handed to it, and
// none about an address that another one may have.
type survey struct {
	views   map[string]view     // of those that have answered
	hosts   []string            // all, whether they have or not
	reached map[string][]string // by address, the hosts whose agents have proved to be there
	records []migrate.Record    // oldest first
	byID    map[string]int      // of these
	routes  map[string][]string // what route has found
}

func newSurvey(agents []member.Member, views map[string]view, records []migrate.Record) *survey {
	s := &survey{views: views, reached: map[string][]string{}, records: records, byID: map[string]int{}, routes: map[string][]string{}}
	for _, m := range agents {
		s.hosts = append(s.hosts, m.Name)
		at := hostOf(m.Meta.GRPC)
		s.reached[at] = append(s.reached[at], m.Name)
	}
	delete(s.reached, "")
	for i := range records {
		s.byID[records[i].ID] = i
	}
	return s
}

// left reports whether the log has this migration from that host.
func (s *survey) left(host, migration string) bool {
	i, ok := s.byID[migration]
	return ok && s.records[i].From == host
}

// route is the hosts that the log has had a process on which left a host with a migration, before that and after. It is on the last one.
func (s *survey) route(host, migration string) []string {
	if !s.left(host, migration) {
		return nil
	}
	if route, ok := s.routes[migration]; ok {
		return route
	}
	at := s.byID[migration]
	var route []string
	first := &s.records[at]
	for i := at - 1; i >= 0; i-- {
		if r := &s.records[i]; follows(r, first) && r.Decision() == migrate.DecisionCommit {
			route, first = append(route, r.From), r
		}
	}
	last := &s.records[at]
	route = append(route, last.From, last.To)
	for i := at + 1; i < len(s.records); i++ {
		if r := &s.records[i]; follows(last, r) && r.Decision() == migrate.DecisionCommit {
			route, last = append(route, r.To), r
		}
	}
	s.routes[migration] = route
	return route
}

// follows reports that a migration is of the process that an earlier one has brought.
func follows(earlier, later *migrate.Record) bool {
	return later.From == earlier.To && later.PID == cmp.Or(earlier.ToPID, earlier.PID)
}

// owner is the host that has one of the addresses, if that is certain: its agent has proved to be there, or it alone says so when all
// have answered who could have it, those on a route or else all hosts.
func (s *survey) owner(route []string, addresses ...string) string {
	for _, a := range addresses {
		if hosts := s.reached[a]; len(hosts) == 1 {
			return hosts[0]
		}
	}
	return cmp.Or(s.only(route, addresses), s.only(s.hosts, addresses))
}

func (s *survey) only(hosts, addresses []string) (owner string) {
	for _, host := range hosts {
		v, answered := s.views[host]
		switch {
		case !answered, v.has(addresses...) && owner != "" && owner != host:
			return ""
		case v.has(addresses...):
			owner = host
		}
	}
	return owner
}

// receiver is the owner of the addresses that a host passes something on to. Where that is not certain, as a host is lost, the one
// that has the process is believed if nobody contradicts it.
func (s *survey) receiver(route, to []string) string {
	if host := s.owner(route, to...); host != "" || len(route) == 0 {
		return host
	}
	if last := route[len(route)-1]; s.only(slices.Collect(maps.Keys(s.views)), to) == last {
		return last
	}
	return ""
}

// trail is the hosts on which a connection can be that one passes on: where it passes it to, where the log has its process, and so on
// from those that pass it on in turn. An empty name stands for one that is not known.
func (s *survey) trail(at place) []string {
	trail := []string{at.host}
	for i := 0; i < len(trail); i++ {
		p, ok := s.views[trail[i]].passes[at.connection]
		if !ok {
			continue
		}
		route := s.route(trail[i], p.migration)
		next := []string{s.receiver(route, p.to)}
		if len(route) > 0 {
			next = append(next, route[len(route)-1])
		}
		for _, host := range next {
			if !slices.Contains(trail, host) {
				trail = append(trail, host)
			}
		}
	}
	return trail[1:]
}

// next says of one connection where the host that passes it on to another one is to pass it on
// to instead, or that it is to end that, or that the connection is nowhere.
func (s *survey) next(at place) (to string, end, nowhere bool) {
	var claims []string
	all := true
	for _, host := range s.trail(at) {
		v, answered := s.views[host]
		all = all && answered
		if _, passes := v.passes[at.connection]; v.guests[at.connection] && !passes { // else it was a guest there
			claims = append(claims, host)
		}
	}
	if len(claims) != 1 { // with more it is just moving
		return "", false, len(claims) == 0 && all
	}
	here, there := s.views[at.host], s.views[claims[0]]
	p, local := here.passes[at.connection], hostOf(at.local)
	if here.has(local) {
		if there.has(p.to...) || len(there.addresses) == 0 {
			return "", false, false
		}
		return claims[0], false, false
	}
	// It was a guest here, and its home has to do without this host first.
	home, answered := s.views[s.owner(s.route(at.host, p.migration), local)]
	first, passes := home.passes[at.connection]
	return "", answered && (!passes || there.has(first.to...)) && !s.passedTo(at), false
}

// passedTo reports a host that passes the connection on to this one.
func (s *survey) passedTo(at place) bool {
	for _, v := range s.views {
		if s.views[at.host].has(v.passes[at.connection].to...) {
			return true
		}
	}
	return false
}

// hostOf is the address of an end.
func hostOf(end string) string {
	a, err := netip.ParseAddrPort(end)
	if err != nil {
		return ""
	}
	return a.Addr().String()
}
