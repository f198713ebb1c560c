package migrate

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"
)

// A Policy holds the migrations of some processes to rules, whoever asks for them. It applies to a tree of which any process matches.
// Of several that apply each one holds.
type Policy struct {
	Name  string `json:"name,omitempty"`
	Match Match  `json:"match,omitzero"`

	// Automatic lets drains and the balancer take the matching containers and units.
	Automatic bool `json:"automatic,omitempty"`
	// Never refuses the migration.
	Never bool `json:"never,omitempty"`
	// MaxDowntime and BandwidthBytes are the most that the [Options] of these names can be; zero: any.
	MaxDowntime    time.Duration `json:"max_downtime_ns,omitempty"`
	BandwidthBytes uint64        `json:"bandwidth_bytes,omitempty"`
	// Strict is the mode in which a migration gives up rather than exceed its downtime.
	Strict bool `json:"strict,omitempty"`
	// Parallel is how many of its migrations are under way at most; zero: any number.
	Parallel int `json:"parallel,omitempty"`
	// Hours are when its migrations begin; they wait until then. Empty: always.
	Hours Hours `json:"hours,omitempty"`
	// Require are labels that the destination has to have.
	Require Labels `json:"require,omitempty"`
	// CarryDirectories are carried in addition to those of the [Options].
	CarryDirectories []string `json:"carry_directories,omitempty"`
	// LeaveDirectories stay in addition to those of the [Options], and SetAside enables the option of that name.
	LeaveDirectories []string `json:"leave_directories,omitempty"`
	SetAside         bool     `json:"set_aside,omitempty"`
	// Accept are codes that are accepted in addition to those of the [Options].
	Accept Consent `json:"accept,omitempty"`
	// Together makes a drain send the matching workloads to one host, and the units among them in one freeze.
	Together bool `json:"together,omitempty"`
	// PIDs is the mode for migrations that do not specify one. Of several policies, the first by name sets it.
	PIDs PIDs `json:"pids,omitempty"`
	// Mode is the mode for migrations that do not specify one. ModePreCopy also overrides any other.
	Mode Mode `json:"mode,omitempty"`
	// AutoConverge enables the option of that name, and MaxThrottle is an upper limit for its option.
	AutoConverge bool `json:"auto_converge,omitempty"`
	MaxThrottle  int  `json:"max_throttle,omitempty"`
	// Restartable lets a reboot stop the trees whose roots match: they do not count as remaining on a drained host.
	// A drain migrates such a tree only if it is a container or unit that is opted in.
	Restartable bool `json:"restartable,omitempty"`
	// WithAddresses are service addresses that a drain assigns to the matching tree, if the drained host has them.
	WithAddresses []netip.Addr `json:"with_addresses,omitempty"`
}

// A Match chooses the processes of which all is true that it says.
type Match struct {
	// Labels are some of those of the host that the process is on.
	Labels Labels `json:"labels,omitempty"`
	// Users are real user ids, of which the process has one.
	Users []uint32 `json:"users,omitempty"`
	// Command is a regular expression (RE2) that is found in the first 256 bytes of its command line.
	Command string `json:"command,omitempty"`
	// Workloads are patterns as in [Options], one of which matches the container or unit whose main process it is.
	Workloads []string `json:"workloads,omitempty"`
}

const maxExpressionBytes = 1000

// Validate reports all values that are out of range.
func (p Policy) Validate() error {
	errs := []error{p.Match.Validate(), p.Require.Validate(), Options{MaxDowntime: p.MaxDowntime, PIDs: p.PIDs, Accept: p.Accept}.Validate(), validateName(p.Name)}
	errs = append(errs, Options{CarryFiles: CarryMissing, CarryDirectories: p.CarryDirectories, LeaveDirectories: p.LeaveDirectories}.Validate())
	errs = append(errs, validateMode(p.Mode, p.MaxThrottle))
	errs = append(errs, Options{WithAddresses: p.WithAddresses}.Validate())
	if m := p.Match; (p.Restartable || len(p.WithAddresses) > 0) && m.Command == "" && len(m.Labels)+len(m.Users)+len(m.Workloads) == 0 {
		errs = append(errs, errors.New("a policy with restartable or with-address must select processes by unit, container, command, user or label"))
	}
	if p.Parallel < 0 {
		errs = append(errs, fmt.Errorf("parallel migration limit %d must not be negative", p.Parallel))
	}
	if _, _, ok := p.Hours.span(); !ok && p.Hours != "" {
		errs = append(errs, fmt.Errorf("invalid hours %.30q: must be two different UTC times, such as 22:00-06:00", p.Hours))
	}
	return errors.Join(errs...)
}

func validateName(name string) error {
	if !word.MatchString(name) {
		return fmt.Errorf("invalid name %.70q: must be 1 to 63 letters, digits, dots, dashes or underscores", name)
	}
	return nil
}

// Validate reports all values that are out of range.
func (m Match) Validate() error {
	errs := []error{m.Labels.Validate(), Options{Users: m.Users, Workloads: m.Workloads}.Validate()}
	if len(m.Command) > maxExpressionBytes {
		errs = append(errs, fmt.Errorf("the command pattern is longer than %d bytes", maxExpressionBytes))
	} else if _, err := regexp.Compile(m.Command); err != nil {
		errs = append(errs, fmt.Errorf("invalid command pattern: %w", err))
	}
	return errors.Join(errs...)
}

// Find returns the first process of a tree that matches, on a host with these labels.
func (m Match) Find(tree []Process, host Labels) (Process, bool) {
	command, err := regexp.Compile(m.Command)
	if err != nil || len(host.Lack(m.Labels)) > 0 {
		return Process{}, false
	}
	for _, p := range tree {
		if len(m.Workloads) > 0 && !p.Matches(m.Workloads) {
			continue
		}
		if command.MatchString(p.Command) && (len(m.Users) == 0 || slices.Contains(m.Users, uint32(p.UID))) {
			return p, true
		}
	}
	return Process{}, false
}

// Restartable reports whether a policy declares the tree with this root restartable. Other processes of the tree do not count:
// a pattern that matches a helper must not give up the service that runs it.
func Restartable(root Process, host Labels, policies []Policy) bool {
	root.Workload = cmp.Or(root.Workload, root.PartOf)
	return slices.ContainsFunc(policies, func(p Policy) bool {
		if !p.Restartable {
			return false
		}
		_, matches := p.Match.Find([]Process{root}, host)
		return matches
	})
}

// PolicyCommand returns the command that sets a policy for the tree with this root. The policy's name begins with prefix.
func PolicyCommand(prefix string, root Process, rules string) string {
	name, selector := Program(root.Command), "--command "+ShellQuote("^"+regexp.QuoteMeta(root.Command)+"$")
	if workload := root.Owner(); validateWorkloads(workload) == nil {
		_, name, _ = strings.Cut(strings.TrimSuffix(workload, ".service"), "/")
		selector = WorkloadFlag(workload)
	} else {
		name = fmt.Sprint(name, "-", root.PID) // an interpreter's name is not unique
	}
	name = unsafeInName.ReplaceAllString(prefix+"-"+name, "-")
	return fmt.Sprintf("migratectl policy set %s %s %s", name[:min(len(name), maxNameBytes)], selector, rules)
}

const maxNameBytes = 63

var unsafeInName = regexp.MustCompile(`[^A-Za-z0-9._-]+`)

// Bound returns options that keep to the policy.
func (p Policy) Bound(o Options) Options {
	o.MaxDowntime, o.BandwidthBytes = AtMost(o.MaxDowntime, p.MaxDowntime), AtMost(o.BandwidthBytes, p.BandwidthBytes)
	o.Strict, o.SetAside = o.Strict || p.Strict, o.SetAside || p.SetAside
	o.PIDs, o.Accept = cmp.Or(o.PIDs, p.PIDs), o.Accept.with(p.Accept...)
	o.Mode, o.AutoConverge, o.MaxThrottle = boundMode(o.Mode, p.Mode), o.AutoConverge || p.AutoConverge, AtMost(o.MaxThrottle, p.MaxThrottle)
	for _, dir := range p.CarryDirectories {
		if !slices.Contains(o.CarryDirectories, dir) {
			o.CarryFiles, o.CarryDirectories = cmp.Or(o.CarryFiles, CarryMissing), append(slices.Clip(o.CarryDirectories), dir)
		}
	}
	var left []string // carrying loses nothing, so it wins
	for _, dir := range slices.Concat(o.LeaveDirectories, p.LeaveDirectories) {
		if !slices.Contains(left, dir) && !slices.Contains(o.CarryDirectories, dir) {
			left = append(left, dir)
		}
	}
	o.LeaveDirectories = left
	return o
}

// AtMost is the lower of two bounds, of which zero is none.
func AtMost[T ~int | ~int64 | ~uint64](a, b T) T {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// Hours are a part of each day in UTC, as "22:00-06:00": from the one minute on, and before the other.
type Hours string

// span is in minutes of the day.
func (h Hours) span() (from, to int, ok bool) {
	first, second, _ := strings.Cut(string(h), "-")
	a, errA := time.Parse("15:04", first)
	b, errB := time.Parse("15:04", second)
	return minuteOf(a), minuteOf(b), errA == nil && errB == nil && !a.Equal(b)
}

func minuteOf(t time.Time) int { return t.UTC().Hour()*60 + t.UTC().Minute() }

// Has reports whether a time is within them. Empty ones are always.
func (h Hours) Has(t time.Time) bool {
	const day = 24 * 60
	from, to, ok := h.span()
	return !ok || (minuteOf(t)-from+day)%day < (to-from+day)%day
}

// Overlap reports whether there is a minute of the day that all have.
func Overlap(all ...Hours) bool {
	// If there is, the first one of its kind is the beginning of some.
	return len(all) == 0 || slices.ContainsFunc(all, func(h Hours) bool {
		from, _, _ := h.span()
		return !slices.ContainsFunc(all, func(other Hours) bool { return !other.Has(time.Unix(int64(from)*60, 0)) })
	})
}

// Limits bound what is under way at a time, which a migration is from its preflight to its decision. The others wait for their turn.
// Zero is no limit.
type Limits struct {
	Cluster  int `json:"cluster,omitempty" minimum:"0" doc:"Maximum concurrent migrations in the cluster"`
	Outgoing int `json:"outgoing,omitempty" minimum:"0" doc:"Maximum concurrent migrations from one host"`
	Incoming int `json:"incoming,omitempty" minimum:"0" doc:"Maximum concurrent migrations to one host"`
	// BandwidthBytes is what the page streams from one host may have together, and those to one, in bytes a second. A migration that
	// asks for no bandwidth gets an equal share by Outgoing and Incoming, and all of it without those.
	BandwidthBytes uint64 `json:"bandwidth_bytes,omitempty" doc:"Bandwidth limit per host and direction, in bytes per second"`
}

// Bound returns options that keep to the budget of bandwidth.
func (l Limits) Bound(o Options) Options {
	if o.BandwidthBytes == 0 && l.BandwidthBytes > 0 {
		o.BandwidthBytes = max(1, l.BandwidthBytes/uint64(max(1, l.Outgoing, l.Incoming)))
	}
	o.BandwidthBytes = AtMost(o.BandwidthBytes, l.BandwidthBytes)
	return o
}
