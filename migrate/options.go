package migrate

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"path"
	"reflect"
	"slices"
	"time"
)

// Compression names how page content is compressed on the wire.
type Compression string

const (
	CompressAuto Compression = "auto" // by measurement of link and cores
	CompressNone Compression = "none"
	CompressS2   Compression = "s2"
	CompressZstd Compression = "zstd"
)

// Stdio says what becomes of standard streams that lead to somebody who does not move: through a pipe, or a terminal.
type Stdio string

const (
	StdioRelay  Stdio = "relay"  // the agents carry what flows through them, from the one host to the other
	StdioDetach Stdio = "detach" // what is written goes to a log on the new host, and there is nothing to read
	StdioRefuse Stdio = "refuse" // the process does not move
)

// Outside says what becomes of a unix socket that is connected to somebody who does not move.
type Outside string

const (
	OutsideReconnect Outside = "reconnect" // to who has the same name on the new host
	OutsideClose     Outside = "close"     // the program finds the other end closed, behind what has come
	OutsideRefuse    Outside = "refuse"    // the process does not move
)

// CarryFiles says which of its files go along with a process.
type CarryFiles string

const (
	CarryNone      CarryFiles = ""          // the destination has to have them
	CarryMissing   CarryFiles = "missing"   // those that it does not have
	CarryOverwrite CarryFiles = "overwrite" // those that it has otherwise, too, in their place
)

// PIDs says among which others a tree has its process ids at the destination. It keeps them in any case.
type PIDs string

const (
	PIDsHost    PIDs = "host"    // they have to be free there
	PIDsPrivate PIDs = "private" // in a PID namespace of its own, with a /proc of that; the host knows it by others
	PIDsAuto    PIDs = "auto"    // PIDsHost if all of them are free, otherwise PIDsPrivate
)

// Defaults and bounds of Options.
const (
	DefaultMaxDowntime = 50 * time.Millisecond
	DefaultMaxRounds   = 30
	maxMaxDowntime     = time.Hour
	maxMaxRounds       = 1000
	maxWithAddresses   = 100
	maxDirectories     = 20
	maxUsers           = 100
)

// Options are what a user may choose for one migration.
type Options struct {
	// MaxDowntime steers when to freeze: as soon as the last round is
	// estimated to fit. With Strict it is a promise: a migration that cannot
	// keep it aborts. Zero means DefaultMaxDowntime; at most an hour.
	MaxDowntime time.Duration `json:"max_downtime_ns,omitempty"`
	// BandwidthBytes limits the page stream, in bytes a second; zero: no limit.
	BandwidthBytes uint64      `json:"bandwidth_bytes,omitempty"`
	Compress       Compression `json:"compress,omitempty"`
	// MaxRounds bounds the pre-copy rounds; zero means DefaultMaxRounds, at most 1000.
	MaxRounds int  `json:"max_rounds,omitempty"`
	Strict    bool `json:"strict,omitempty"`
	// Mode is ModePreCopy if it is empty.
	Mode Mode `json:"mode,omitempty"`
	// AutoConverge throttles the process until its remaining memory can be copied within MaxDowntime.
	AutoConverge bool `json:"auto_converge,omitempty"`
	// MaxThrottle is the percentage of time for which AutoConverge may stop the process; zero means DefaultMaxThrottle.
	MaxThrottle int `json:"max_throttle,omitempty"`
	// Rehearse goes through everything up to PREPARED and then aborts.
	Rehearse bool `json:"rehearse,omitempty"`
	// Verify compares all of the memory on both sides before PREPARED.
	Verify bool `json:"verify,omitempty"`
	// Accept turns the blockers whose hints ask for one of these codes into warnings.
	Accept Consent `json:"accept,omitempty"`
	// AllowDegraded accepts all codes.
	AllowDegraded bool `json:"allow_degraded,omitempty"`
	// IgnoreCPUFeatures are /proc/cpuinfo flags that the destination may lack; at most 100.
	IgnoreCPUFeatures []string `json:"ignore_cpu_features,omitempty"`
	// Stdio: StdioRelay if it is empty.
	Stdio Stdio `json:"stdio,omitempty"`
	// Syslog is for sockets to syslog, the journal, and whoever else takes datagrams by a name; OutsideReconnect if it is empty.
	Syslog Outside `json:"syslog,omitempty"`
	// UnixSockets is for all others, which cannot be reconnected; OutsideRefuse if it is empty.
	UnixSockets Outside `json:"unix_sockets,omitempty"`
	// DropConnections resets the TCP connections whose local address does not migrate, instead of forwarding them.
	DropConnections bool `json:"drop_connections,omitempty"`
	// PIDs: PIDsHost if it is empty.
	PIDs PIDs `json:"pids,omitempty"`
	// CarryFiles has what the process has open or mapped go along where the destination lacks it.
	CarryFiles CarryFiles `json:"carry_files,omitempty"`
	// CarryDirectories go along with all that is in them, as CarryFiles says; at most 20.
	CarryDirectories []string `json:"carry_directories,omitempty"`
	// LeaveDirectories are paths that stay on the source although the workload can write to them; at most 100.
	LeaveDirectories []string `json:"leave_directories,omitempty"`
	// SetAside keeps the destination's own data under another name where carried data replaces it.
	SetAside bool `json:"set_aside,omitempty"`
	// CarryLimits gives its control group there the limits of memory, processors and threads that those here hold it to.
	CarryLimits bool `json:"carry_limits,omitempty"`
	// With are the PIDs of further processes of the source that migrate in the same freeze, with their
	// descendants and the connections between them; at most 100.
	With []int `json:"with,omitempty"`
	// WithAddresses are service addresses of the source that go along though no
	// socket of the process is bound to them; at most 100.
	WithAddresses []netip.Addr `json:"with_addresses,omitempty"`
	// Workloads are patterns of names such as container/web-* and unit/redis-server.service; at most 100. The main
	// process of a matching unit migrates as that unit. A drain or the balancer takes only the workloads that match.
	// A pattern such as project/shop or pod/web matches the containers of that group, which then migrate together.
	Workloads []string `json:"workloads,omitempty"`
	// TransferBoot disables an enabled unit on the source and enables it on the destination.
	TransferBoot bool `json:"transfer_boot,omitempty"`
	// FromPod and ToPod are the UIDs of a Kubernetes pod and of its replacement, which a check does not need. Only migrate-kube sets them.
	FromPod string `json:"from_pod,omitempty"`
	ToPod   string `json:"to_pod,omitempty"`
	// PodVolumes are the persistent volumes of that pod that are copied; at most 100.
	PodVolumes []PodVolume `json:"pod_volumes,omitempty"`
	// Users, if there are any, are the only ones whose processes the tree may consist of, by all their ids; at most 100. Both hosts see to that.
	// Unless root is among them, the destination gives the tree nothing that they could not have there, whatever the source says (package rights).
	// The coordinators set those that a certificate is limited to.
	Users []uint32 `json:"users,omitempty"`
}

// Equal reports whether two users have asked for the same.
func (o Options) Equal(other Options) bool { return reflect.DeepEqual(o, other) }

// HintUnlimited is what to do about something that Users forbids.
const HintUnlimited = "migrate without a user restriction, which comes from --user, the certificate's scope or the destination agent's configuration"

// Forbids returns the blocker of a process with these user ids, if it has one that is not among Users.
func (o Options) Forbids(pid int, uids []uint32) (Finding, bool) {
	other := slices.IndexFunc(uids, func(uid uint32) bool { return len(o.Users) > 0 && !slices.Contains(o.Users, uid) })
	if other < 0 {
		return Finding{}, false
	}
	return Findingf(CodeNotAllowed, HintUnlimited, "process %d belongs to user %d", pid, uids[other]), true
}

// Unprivileged reports a migration that is limited to users among whom root is not: it must not get them what they have no right to.
func (o Options) Unprivileged() bool { return len(o.Users) > 0 && !slices.Contains(o.Users, 0) }

// WithDefaults fills in what is zero.
func (o Options) WithDefaults() Options {
	if o.MaxDowntime == 0 {
		o.MaxDowntime = DefaultMaxDowntime
	}
	if o.MaxRounds == 0 {
		o.MaxRounds = DefaultMaxRounds
	}
	if o.Compress == "" {
		o.Compress = CompressAuto
	}
	if o.Stdio == "" {
		o.Stdio = StdioRelay
	}
	return o
}

// Validate reports all values that are out of range.
func (o Options) Validate() error {
	errs := []error{validateCPUFeatures(o.IgnoreCPUFeatures), validateWith(o.With), validateWorkloads(o.Workloads...), validateMode(o.Mode, o.MaxThrottle), o.validatePods(), validateLeft(o.LeaveDirectories), o.Accept.validate()}
	if o.MaxDowntime < 0 || o.MaxDowntime > maxMaxDowntime {
		errs = append(errs, fmt.Errorf("maximum downtime %v must be between 0 and %v", o.MaxDowntime, maxMaxDowntime))
	}
	if o.MaxRounds < 0 || o.MaxRounds > maxMaxRounds {
		errs = append(errs, fmt.Errorf("maximum number of rounds %d must be between 0 and %d", o.MaxRounds, maxMaxRounds))
	}
	if len(o.WithAddresses) > maxWithAddresses {
		errs = append(errs, fmt.Errorf("too many service addresses: %d (maximum %d)", len(o.WithAddresses), maxWithAddresses))
	}
	if len(o.Users) > maxUsers {
		errs = append(errs, fmt.Errorf("too many users: %d (maximum %d)", len(o.Users), maxUsers))
	}
	if slices.Contains(o.Users, math.MaxUint32) { // to the kernel it means "as before"
		errs = append(errs, fmt.Errorf("%d is not a valid user ID", uint32(math.MaxUint32)))
	}
	for _, a := range o.WithAddresses {
		if !a.IsValid() || a.Zone() != "" || a.Is4In6() {
			errs = append(errs, fmt.Errorf("%q cannot be a service address", a))
		}
	}
	switch o.Compress {
	case "", CompressAuto, CompressNone, CompressS2, CompressZstd:
	default:
		errs = append(errs, fmt.Errorf("invalid compression %q: must be auto, none, s2 or zstd", o.Compress))
	}
	switch o.Stdio {
	case "", StdioRelay, StdioDetach, StdioRefuse:
	default:
		errs = append(errs, fmt.Errorf("invalid stdio mode %q: must be relay, detach or refuse", o.Stdio))
	}
	if !slices.Contains([]Outside{"", OutsideReconnect, OutsideClose, OutsideRefuse}, o.Syslog) {
		errs = append(errs, fmt.Errorf("invalid syslog mode %q: must be reconnect, close or refuse", o.Syslog))
	}
	if !slices.Contains([]Outside{"", OutsideClose, OutsideRefuse}, o.UnixSockets) {
		errs = append(errs, fmt.Errorf("invalid unix-sockets mode %q: must be refuse or close", o.UnixSockets))
	}
	switch o.PIDs {
	case "", PIDsHost, PIDsPrivate, PIDsAuto:
	default:
		errs = append(errs, fmt.Errorf("invalid pids mode %q: must be host, private or auto", o.PIDs))
	}
	if len(o.CarryDirectories) > maxDirectories || len(o.CarryDirectories) > 0 && o.CarryFiles == CarryNone {
		errs = append(errs, fmt.Errorf("cannot carry %d directories: the maximum is %d, and carry-files must be enabled", len(o.CarryDirectories), maxDirectories))
	}
	for _, dir := range o.CarryDirectories {
		if !path.IsAbs(dir) || path.Clean(dir) != dir || dir == "/" {
			errs = append(errs, fmt.Errorf("cannot carry directory %q: must be a normalized absolute path other than /", dir))
		}
		if slices.Contains(o.LeaveDirectories, dir) {
			errs = append(errs, fmt.Errorf("cannot both carry and leave %s", dir))
		}
	}
	switch o.CarryFiles {
	case CarryNone, CarryMissing, CarryOverwrite:
	default:
		errs = append(errs, fmt.Errorf("invalid carry-files mode %q: must be missing or overwrite", o.CarryFiles))
	}
	return errors.Join(errs...)
}
