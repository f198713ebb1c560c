package doctor

import (
	"fmt"
	"net/netip"
	"strings"
)

// A Verdict is how bad something is.
type Verdict string

// The verdicts.
const (
	OK      Verdict = "ok"
	Warning Verdict = "warning" // processes move, but not all, not as well, or not for long
	Failure Verdict = "failure" // none does, or a daemon does not start
)

// A Topic is what a check is about. Topics are stable: programs match on them.
type Topic string

// The topics.
const (
	Configuration Topic = "configuration"
	Kernel        Topic = "kernel"
	Capabilities  Topic = "capabilities"
	Limits        Topic = "limits"
	Time          Topic = "time"
	Ports         Topic = "ports"
	Certificates  Topic = "certificates"
	Cluster       Topic = "cluster"
	Permission    Topic = "permission"
)

// A Check is one thing that was looked at.
type Check struct {
	Verdict Verdict `json:"verdict"`
	Topic   Topic   `json:"topic"`
	Detail  string  `json:"detail"`        // what was seen, in one line
	Fix     string  `json:"fix,omitempty"` // what to do, unless it is OK
}

// Pass is a check that has found nothing wrong.
func (t Topic) Pass(format string, args ...any) Check { return t.check(OK, "", format, args) }

// Warn is one whose verdict is Warning.
func (t Topic) Warn(fix, format string, args ...any) Check {
	return t.check(Warning, fix, format, args)
}

// Fail is one whose verdict is Failure.
func (t Topic) Fail(fix, format string, args ...any) Check {
	return t.check(Failure, fix, format, args)
}

func (t Topic) check(v Verdict, fix, format string, args []any) Check {
	return Check{Verdict: v, Topic: t, Detail: strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", "; "), Fix: fix}
}

// A Daemon is what a daemon's program says of a configuration. If that cannot be read there is nothing but Checks.
type Daemon struct {
	Version      string   `json:"version"`
	Checks       []Check  `json:"checks"`           // of what it alone knows
	Settings     string   `json:"settings"`         // as it has read them, with its defaults, in TOML: paths of secrets, never these
	Ports        []Port   `json:"ports"`            // at which it listens
	Join         []string `json:"join"`             // host:port of gossip that it has to reach
	Certificates []string `json:"certificates"`     // paths, also of authorities
	Directories  []string `json:"directories"`      // in which it writes; they need not be there yet
	Socket       string   `json:"socket,omitempty"` // at which a coordinator answers
}

// A Port is one of a daemon. One with the number 0, which is any or none, is not looked at.
type Port struct {
	Setting string         `json:"setting"` // its key in the configuration
	Address netip.AddrPort `json:"address"`
	UDP     bool           `json:"udp,omitempty"` // beside TCP
}

// Rejected is what a daemon finds that would not start with the configuration at path.
func Rejected(program, path string, err error) Check {
	return Configuration.Fail(fmt.Sprintf(`correct %s or the files it refers to (see "%s --help")`, path, program), "%s: %v", program, err)
}
