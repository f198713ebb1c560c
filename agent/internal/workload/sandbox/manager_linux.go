package sandbox

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"

	"github.com/pagurus-project/pagurus/agent/internal/inventory/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/migrate"
)

// A Host is where managers keep their files and run their commands.
type Host struct {
	Dir   string // survives reboots
	Group string // cgroup for the managers' commands, whose children must outlive the agent
}

// A Manager adapts one container manager, or systemd. Its methods return a [*Refusal] for what they do not support, and
// never stop or trace a process. Any goroutine may call them, but one at a time for an Instance.
type Manager interface {
	// Name is stored in images and journals.
	Name() string
	// Describe fills in a running member on the source. Only the namespaces, names and PIDs are set, of all members.
	Describe(ctx context.Context, f *Found, o migrate.Options, s *Sandbox, m *Member) error
	// Check finds out whether the member could start on this host, and sets Created. It changes nothing else.
	Check(ctx context.Context, in *Instance) error
	// Start starts a checked member with a placeholder, and returns the placeholder's PID. After an error, Remove is called.
	Start(ctx context.Context, s Start) (int, error)
	// Verify proves that Start has created the member's layers. The engine overwrites them before the commit.
	Verify(ctx context.Context, s *Sandbox, m *Member) error
	// HandOver makes the root of the skeleton the member's main process.
	HandOver(ctx context.Context, m *Member, root int) error
	// Finish gives the manager full control after the commit. It may be repeated.
	Finish(ctx context.Context, in *Instance) error
	// Remove kills and removes the member without running its stop commands. It may be repeated.
	Remove(ctx context.Context, in *Instance) error
}

// A Start is a request to start a placeholder.
type Start struct {
	*Instance
	Endpoints []Endpoint   // of a container, with Assign set
	Save      func() error // journals the Instance
}

// A Comparer is a Manager whose running containers must have equal settings on both hosts.
type Comparer interface {
	Settings(ctx context.Context, f *Found, m *Member) (settings.Set, error)
	// Defaults matches the settings that may differ between versions of the manager. It may return nil.
	Defaults() *regexp.Regexp
}

// An Adviser is a Manager that knows more about a checked member on the destination before it starts.
type Adviser interface {
	Advise(ctx context.Context, in *Instance) (Advice, error)
}

// Advice is what an Adviser knows.
type Advice struct {
	Warnings []migrate.Finding
	Idle     bool     // it is installed and stopped, so the following fields apply
	Hidden   []string // the host's paths that it will not see
	Sockets  bool     // the manager may hold its ports
}

// A Grouper is a Manager whose containers can belong to groups.
type Grouper interface {
	// Groups sets Group and Infra.
	Groups(ctx context.Context, containers []*Found) error
}

// A Composer is a Manager whose containers can belong to Compose projects.
type Composer interface {
	// DescribeProject returns the project of a container, or nil if it has no directory. It adds the mounts of its stopped containers to stopped.
	DescribeProject(ctx context.Context, f *Found, stopped *Member) (*storage.Project, error)
}

// A Preparer is a Manager whose members can start each other. All are prepared before the first one starts.
type Preparer interface {
	Prepare(ctx context.Context, s Start) error
}

// A StateKeeper is a Manager that keeps state for a running member outside its processes.
type StateKeeper interface {
	// Suspend keeps the source's manager from reacting to the freeze, until Continue or Remove. Continue may be repeated.
	Suspend(ctx context.Context, in *Instance) error
	Continue(ctx context.Context, in *Instance) error
	// Capture reads the state while the member is frozen.
	Capture(ctx context.Context, m *Member) (json.RawMessage, error)
	// Install puts it in place on the destination, after the commit and before the thaw. It may be repeated.
	Install(in *Instance, state json.RawMessage) error
}

// A Finder recognizes the processes of one kind of workload. Select and Owner return nil if there is no such workload.
type Finder interface {
	// Mains returns the workloads whose main processes are in a list.
	Mains(ctx context.Context, list []migrate.Process) ([]*Found, error)
	// Select returns the workload that a migration of a process takes. patterns are as in migrate.Options.Workloads.
	Select(ctx context.Context, pid int, patterns []string) (*Found, error)
	// Owner returns the workload that a process is part of, if that could migrate.
	Owner(ctx context.Context, pid int) (*Found, error)
}

// Found is the main process of a workload.
type Found struct {
	PID               int
	Prefix            string // migrate.ContainerPrefix or migrate.UnitPrefix
	Manager, Name, ID string

	// Only a container has these.
	Supervisor int      // conmon or containerd's shim; may be 0
	Arguments  []string // of its parent; at least one
	Bundle     string
	Group      string // as in migrate.Process; only a [Grouper] sets it
	Infra      bool   // it only holds the namespaces of a pod; likewise
}

// Label returns the workload's name as in migrate.Process.
func (f *Found) Label() string { return f.Prefix + f.Name }

// A Booter is a Manager that can start workloads at boot.
type Booter interface {
	Prefix() string // as in Found
	BootStarts(ctx context.Context, names []string) ([]BootStart, error)
}

// A BootStart is a workload that the next boot would start. Remedy is a shell command.
type BootStart struct{ Workload, Reason, Remedy string }

// A Publisher is a Manager whose published ports are not sockets of the container's supervisor.
type Publisher interface {
	PublishedPorts(ctx context.Context, f *Found) ([]survey.Port, error)
}

// A Declarer is a Manager whose configuration names directories. It returns them by main PID.
type Declarer interface {
	DeclaredDirectories(ctx context.Context, list []migrate.Process) (map[int][]string, error)
}

// A Refusal is a blocker.
type Refusal struct{ migrate.Finding }

func (r *Refusal) Error() string { return r.String() }

// Refusef returns a Refusal with the code for workloads.
func Refusef(hint, format string, args ...any) error {
	return &Refusal{migrate.Findingf(migrate.CodeWorkload, hint, format, args...)}
}

// Degrade returns a refusal, or adds a warning if the options accept its code.
func (m *Member) Degrade(o migrate.Options, hint, format string, args ...any) error {
	return m.DegradeAs(o, migrate.CodeWorkload, hint, format, args...)
}

// DegradeAs is Degrade for a refusal that costs more than a setting.
func (m *Member) DegradeAs(o migrate.Options, cost migrate.Code, hint, format string, args ...any) error {
	if o.Accepts(cost) {
		m.Warn(migrate.CodeDegraded, hint, format, args...)
		return nil
	}
	return Refusef(migrate.OrAccept(hint, cost), format, args...)
}

// Blockers is [Blocker] for each of several joined errors.
func Blockers(err error) (all []migrate.Finding) {
	joined, ok := err.(interface{ Unwrap() []error })
	if _, refused := errors.AsType[*Refusal](err); !ok || !refused {
		return []migrate.Finding{Blocker(err)}
	}
	for _, err := range joined.Unwrap() {
		all = append(all, Blockers(err)...)
	}
	return all
}

// Blocker turns any error of a manager into a finding.
func Blocker(err error) migrate.Finding {
	if r, ok := errors.AsType[*Refusal](err); ok {
		return r.Finding
	}
	return migrate.Findingf(migrate.CodeWorkload, "check that the container runtime or systemd works on that host, and try again", "%s", migrate.Clip(err.Error(), 1000))
}
