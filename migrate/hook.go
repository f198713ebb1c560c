package migrate

import (
	"encoding/base64"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"
)

// A Point is where in a migration hooks are called.
type Point string

// The points, in their order. At the first four the migration waits for its hooks, and they can veto it. It ends with one of the last two.
const (
	PreMove    Point = "pre-move"    // it could move, and nothing is copied yet
	PreFreeze  Point = "pre-freeze"  // memory is copied, and the process still runs
	PostFreeze Point = "post-freeze" // it stands still, and all of it has crossed
	PreResume  Point = "pre-resume"  // nothing but the decision is left before it runs at the destination
	PostMove   Point = "post-move"   // it runs there
	Aborted    Point = "aborted"     // it has not moved, and the source is done with it
)

// Points are all of them, in their order.
var Points = []Point{PreMove, PreFreeze, PostFreeze, PreResume, PostMove, Aborted}

// Frozen reports whether the process stands still while hooks are called at p.
func (p Point) Frozen() bool { return p == PostFreeze || p == PreResume }

// Last reports whether p is behind the decision.
func (p Point) Last() bool { return p == PostMove || p == Aborted }

// A Hook tells somebody of migrations: a receiver of HTTP requests, or a program on a host. It gets a [HookCall].
type Hook struct {
	Name   string  `json:"name,omitempty"`
	Points []Point `json:"points" enum:"pre-move,pre-freeze,post-freeze,pre-resume,post-move,aborted,address-check,address-assign,address-release" minItems:"1" example:"[\"post-move\"]"`
	Match  Match   `json:"match,omitzero"`

	Networks []netip.Prefix `json:"networks,omitempty" doc:"Address hooks only: networks of the routed addresses to handle (default: all)"`

	URL     string `json:"url,omitempty" maxLength:"2000" doc:"Webhook URL, called with POST"`
	Secret  string `json:"secret,omitempty" doc:"Webhook signing secret: whsec_ followed by 24 to 64 bytes in base64. Never returned"`
	Program string `json:"program,omitempty" doc:"Name of an executable in the agent's hooks_dir; an alternative to url"`
	Host    string `json:"host,omitempty" doc:"Host that runs the program: a host name, @source or @destination. Default: the destination for pre-resume and post-move, otherwise the source"`

	Timeout   time.Duration `json:"timeout_ns,omitempty" doc:"Timeout for all attempts together, or for each attempt at post-move and aborted. Default 10 s, maximum 2 min; for hooks that run during the freeze, default 1 s, maximum 10 s"`
	OnFailure OnFailure     `json:"on_failure,omitempty" enum:"abort,continue" doc:"Action if the hook has not succeeded by the timeout; default abort"`
	RetryFor  time.Duration `json:"retry_for_ns,omitempty" doc:"How long to retry post-move and aborted calls; default 10 min, maximum 24 h"`
}

// OnFailure is what becomes of a migration whose hook has failed before the decision.
type OnFailure string

// What can.
const (
	FailureAborts    OnFailure = "abort"
	FailureContinues OnFailure = "continue"
)

// What the Host of a hook can be beside a name.
const (
	AtSource      = "@source"
	AtDestination = "@destination"
)

// timeouts are the default, and the most. That is below what a source may be without progress.
func (h Hook) timeouts() (usual, most time.Duration) {
	if slices.ContainsFunc(h.Points, Point.Frozen) {
		return time.Second, 10 * time.Second
	}
	return 10 * time.Second, 2 * time.Minute
}

// WithDefaults fills in what is zero.
func (h Hook) WithDefaults() Hook {
	if h.Timeout == 0 {
		h.Timeout, _ = h.timeouts()
	}
	if h.OnFailure == "" {
		h.OnFailure = FailureAborts
	}
	if h.RetryFor == 0 {
		h.RetryFor = 10 * time.Minute
	}
	return h
}

// Validate reports all that is out of range in a hook with its defaults. No error has the secret in it.
func (h Hook) Validate() error {
	errs := []error{h.Match.Validate(), h.validateReceiver(), h.validateAddressHook(), validateName(h.Name)}
	if len(h.Points) == 0 || len(h.Points) > len(Points) || slices.ContainsFunc(h.Points, func(p Point) bool { return !slices.Contains(Points, p) && !p.ForAddress() }) {
		errs = append(errs, fmt.Errorf("hook points must be one or more of %s, or of %s", Points, []Point{AddressCheck, AddressAssign, AddressRelease}))
	}
	if _, most := h.timeouts(); h.Timeout < time.Millisecond || h.Timeout > most {
		errs = append(errs, fmt.Errorf("timeout %v must be between 1ms and %v for these hook points", h.Timeout, most))
	}
	if h.OnFailure != FailureAborts && h.OnFailure != FailureContinues {
		errs = append(errs, fmt.Errorf("the failure action must be %s or %s, not %.30q", FailureAborts, FailureContinues, h.OnFailure))
	}
	if h.RetryFor < 0 || h.RetryFor > 24*time.Hour {
		errs = append(errs, fmt.Errorf("the retry period must be between 0 and 24h, not %v", h.RetryFor))
	}
	return errors.Join(errs...)
}

func (h Hook) validateReceiver() error {
	switch u, err := url.Parse(h.URL); {
	case (h.URL == "") == (h.Program == ""):
		return errors.New("a hook needs either a URL or a program, but not both")
	case h.Program != "" && !IsProgramName(h.Program):
		return fmt.Errorf("program %.70q must be a file name without a directory: agents only run programs in their hooks_dir", h.Program)
	case h.Host != "" && h.Host != AtSource && h.Host != AtDestination && !word.MatchString(h.Host):
		return fmt.Errorf("invalid host %.70q: must be a host name, %s or %s", h.Host, AtSource, AtDestination)
	case h.Program != "" && h.Secret != "", h.URL != "" && h.Host != "":
		return errors.New("a secret is only valid with a URL, and a host only with a program")
	case h.Program != "":
		return nil
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil:
		return errors.New("the URL must use http or https and must not contain credentials")
	}
	_, err := h.Key()
	return err
}

// IsProgramName reports whether a hook can name a program so.
func IsProgramName(name string) bool { return word.MatchString(name) }

// Key is the bytes of the secret.
func (h Hook) Key() ([]byte, error) {
	key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(h.Secret, "whsec_"))
	if err != nil || len(key) < 24 || len(key) > 64 {
		return nil, errors.New("a webhook needs a secret of 24 to 64 bytes in base64; generate one with: head -c 32 /dev/urandom | base64")
	}
	return key, nil
}

// A HookCall is the JSON that a hook gets.
type HookCall struct {
	// ID is the same each time that this hook is told of this point of this migration, which can be more than once.
	ID    string    `json:"id"`
	Hook  string    `json:"hook"`
	Point Point     `json:"point"`
	At    time.Time `json:"at"` // when the point was reached

	Migration string `json:"migration"`
	State     State  `json:"state"`
	Reason    string `json:"reason,omitempty"` // why it has not moved, or what it lost
	Rehearsal bool   `json:"rehearsal"`        // it will not
	By        string `json:"by"`
	Cause     string `json:"cause,omitempty"`

	Process Process `json:"process"` // the first of the tree, at the source
	From    Place   `json:"from"`
	To      Place   `json:"to"`
	// Now is where it is: To at post-move, otherwise From. Null if it has ended.
	Now       *Place         `json:"now"`
	Addresses []netip.Prefix `json:"addresses"` // service addresses that go along

	MaxDowntimeMS       float64 `json:"max_downtime_ms"`                 // that was asked for
	PredictedDowntimeMS float64 `json:"predicted_downtime_ms,omitempty"` // without the time that hooks take; at pre-move a guess by its size
	DowntimeMS          float64 `json:"downtime_ms,omitempty"`           // at post-move and aborted

	Incomplete bool `json:"incomplete,omitempty" doc:"At post-move: the process runs on the destination, but lost the state that reason lists"`
}

// A Place is a host, and the PID of a process there.
type Place struct {
	Host    string `json:"host"`
	Address string `json:"address"`
	PID     int    `json:"pid"`
}

// A HookLog is what the hooks of one migration are told, and what has come of it.
type HookLog struct {
	Migration           string         `json:"migration"`
	Hooks               []string       `json:"hooks" doc:"Names of the hooks that matched when the migration started"`
	Process             Process        `json:"process"`
	Addresses           []netip.Prefix `json:"addresses"`
	PredictedDowntimeMS float64        `json:"predicted_downtime_ms,omitempty"`
	Deliveries          []Delivery     `json:"deliveries"`
	Over                bool           `json:"over" doc:"True if no further deliveries will follow"`
}

// A Delivery is what has come of telling one hook of one point.
type Delivery struct {
	Hook   string    `json:"hook"`
	Point  Point     `json:"point"`
	Result Result    `json:"result" enum:"pending,delivered,vetoed,failed,superseded"`
	Detail string    `json:"detail,omitempty" doc:"Reason for the veto, or the error of the last attempt"`
	Tries  int       `json:"tries"`
	At     time.Time `json:"at" doc:"Time of the first attempt"`
	MS     float64   `json:"ms" doc:"Milliseconds from the start of the first attempt to the end of the last"`
}

// A Result is how a delivery stands.
type Result string

// The results.
const (
	ResultPending    Result = "pending"
	ResultDelivered  Result = "delivered"
	ResultVetoed     Result = "vetoed"
	ResultFailed     Result = "failed"
	ResultSuperseded Result = "superseded" // not tried again: the migration does not go on, or the process is in its next one
)
