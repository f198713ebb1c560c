package api

import (
	"fmt"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// MoveRequest asks for a migration.
type MoveRequest struct {
	PID           int             `json:"pid" minimum:"-2147483648" maximum:"2147483647" doc:"PID on the source host; 0 with workload"`
	Workload      string          `json:"workload,omitempty" maxLength:"270" doc:"Workload to use if pid is 0: container/NAME, project/NAME, pod/NAME or unit/NAME.service"`
	WithWorkloads []string        `json:"with_workloads,omitempty" maxItems:"99" doc:"Further containers, projects or pods that migrate in the same freeze as workload"`
	From          string          `json:"from,omitempty" maxLength:"63" example:"host-a" doc:"Source host; optional for requests through an agent socket"`
	To            string          `json:"to" minLength:"1" maxLength:"63" doc:"Destination host, or any to choose the best fit"`
	Require       migrate.Labels  `json:"require,omitempty" doc:"Labels that the destination must have"`
	Priority      int             `json:"priority,omitempty" minimum:"-100" maximum:"100" doc:"Queue priority. Higher values start first; ten seconds of waiting add one"`
	Cause         string          `json:"cause,omitempty" maxLength:"200" doc:"Reason for the request, recorded with the migration"`
	Options       migrate.Options `json:"options,omitzero"`
	Key           string          `json:"key,omitempty" maxLength:"200" doc:"Idempotency key; equivalent to the Idempotency-Key header"`
}

// CheckRequest asks whether a process could move, and changes nothing.
type CheckRequest struct {
	PID           int             `json:"pid" minimum:"-2147483648" maximum:"2147483647" doc:"PID on the source host; 0 with workload"`
	Workload      string          `json:"workload,omitempty" maxLength:"270" doc:"Workload to use if pid is 0: container/NAME, project/NAME, pod/NAME or unit/NAME.service"`
	WithWorkloads []string        `json:"with_workloads,omitempty" maxItems:"99" doc:"Further containers, projects or pods that migrate in the same freeze as workload"`
	From          string          `json:"from,omitempty" maxLength:"63" example:"host-a" doc:"Source host; optional for requests through an agent socket"`
	To            string          `json:"to,omitempty" maxLength:"63" doc:"Destination host, or any. If omitted, only the source is checked"`
	Require       migrate.Labels  `json:"require,omitempty" doc:"Labels that the destination must have"`
	Options       migrate.Options `json:"options,omitzero"`
}

// FenceRequest vouches that a host is lost for good.
type FenceRequest struct {
	Host string `json:"host" minLength:"1" maxLength:"63" doc:"Host to fence: the migration's source or destination"`
}

// Migrations is a list of migrations, oldest first.
type Migrations struct {
	Migrations []migrate.Report `json:"migrations"`
	Next       string           `json:"next,omitempty" doc:"Value of after for the next page; omitted on the last page"`
}

// A Filter chooses the migrations of which all is true that it says.
type Filter struct {
	State migrate.State
	Host  string // source or destination
	PID   int    // at the source
}

// Has reports one that it chooses.
func (f Filter) Has(r *migrate.Report) bool {
	return (f.State == "" || r.State == f.State) && (f.Host == "" || r.From == f.Host || r.To == f.Host) && (f.PID == 0 || r.PID == f.PID)
}

// Labels are all those of a host.
type Labels struct {
	Labels migrate.Labels `json:"labels"`
}

// Policies is a list of policies by name.
type Policies struct {
	Policies []migrate.Policy `json:"policies"`
}

// Drains is a list of drains by host.
type Drains struct {
	Drains []migrate.Drain `json:"drains"`
}

// DefaultDrainParallel keeps a link busy, and the host able to work.
const DefaultDrainParallel = 2

// DrainRequest asks for a host to be emptied.
type DrainRequest struct {
	MaxParallel int              `json:"max_parallel,omitempty" minimum:"0" maximum:"1000" doc:"Maximum concurrent migrations; default 2"`
	Within      time.Duration    `json:"within_ns,omitempty" minimum:"0" doc:"Time after which uncommitted migrations are cancelled; 0 means no deadline"`
	To          []string         `json:"to,omitempty" maxItems:"1000" doc:"Candidate destination hosts. Empty means all"`
	Require     migrate.Labels   `json:"require,omitempty" doc:"Labels that the destinations must have"`
	Priority    int              `json:"priority,omitempty" minimum:"-100" maximum:"100" doc:"Queue priority of the drain's migrations"`
	Options     migrate.Options  `json:"options,omitzero"`
	MarkOnly    bool             `json:"mark_only,omitempty" doc:"Mark the host unschedulable without migrating its processes"`
	Wait        bool             `json:"wait,omitempty" doc:"Keep running until the host forwards no connections and relays no streams"`
	KeepBoot    bool             `json:"keep_boot,omitempty" doc:"Leave migrated units enabled on the host, instead of enabling them on their destinations"`
	Policies    []migrate.Policy `json:"policies,omitempty" maxItems:"1000" doc:"Only for a plan: policies to assume in addition to the stored ones. The planned options include their rules"`
}

// A DrainPlan is what a drain would do with the trees of a host.
type DrainPlan struct {
	Trees         []migrate.PlannedTree `json:"trees"`
	Surveyed      bool                  `json:"surveyed" doc:"False if the agent is too old to report the use of addresses; see served_addresses in a check instead"`
	Warnings      []migrate.Finding     `json:"warnings,omitempty" doc:"Options of the drain that would have no effect"`
	TakesPolicies bool                  `json:"takes_policies,omitempty" doc:"The coordinator supports policies in the request"`
}

// Hosts is a list of hosts by name.
type Hosts struct {
	Hosts []migrate.Host `json:"hosts"`
}

// Addresses is a list of service addresses in order.
type Addresses struct {
	Addresses []migrate.Address `json:"addresses"`
}

// AddressRequest gives a host a service address.
type AddressRequest struct {
	Address string `json:"address" maxLength:"64" doc:"IP address with prefix length, such as 10.0.0.100/24"`
	Host    string `json:"host" minLength:"1" maxLength:"63" doc:"Host to assign the address to; must be in its subnet unless the address is routed (/32 or /128)"`
}

// Processes is a list of processes by host and PID.
type Processes struct {
	Processes []migrate.Process `json:"processes"`
	// Hosts that did not answer, so that the list is not complete.
	Unreachable []string `json:"unreachable"`
}

// Status is one server's own view of the cluster. It is answered by the server
// that was asked and is never passed on.
type Status struct {
	Name    string `json:"name"`
	Version string `json:"version"`
	// Leader is the name of the server that leads, empty if this one knows none.
	Leader string `json:"leader"`
	// Leads says that this server leads and has taken up all migrations.
	Leads   bool   `json:"leads"`
	State   string `json:"state" doc:"Raft state: Leader, Follower, Candidate or Shutdown"`
	Term    uint64 `json:"term"`
	Last    uint64 `json:"last_index"`
	Applied uint64 `json:"applied_index"`
	// Bootstrapped says that the server is or was part of a cluster.
	Bootstrapped bool `json:"bootstrapped"`
	Expect       int  `json:"expect" doc:"Number of servers needed to bootstrap a cluster; 0 to join an existing one"`
	// Founders are the servers that this one would form a new cluster with now.
	Founders []string `json:"founders"`
	Servers  []Server `json:"servers"`
	// Hosts are those whose agents have been heard of.
	Hosts []HostStatus `json:"hosts"`
}

// Server is a coordinator that is part of the cluster or has been heard of.
type Server struct {
	Name    string `json:"name"`
	Address string `json:"address" doc:"Raft address"`
	Voter   bool   `json:"voter" doc:"Whether the server is a voting member"`
	Status  string `json:"status" doc:"Gossip status: alive, dead, left or unknown"`
}

// Servers are the coordinators, as the leader sees them.
type Servers struct {
	Leader  string   `json:"leader"`
	Servers []Server `json:"servers"`
}

// Snapshot is all that the replicated log holds.
type Snapshot struct {
	Content []byte `json:"content"`
}

// Restored is how much it holds after a snapshot was restored.
type Restored struct {
	Migrations int `json:"migrations"`
	Addresses  int `json:"addresses"`
}

// HostStatus is a host as gossip knows its agent.
type HostStatus struct {
	Name            string `json:"name"`
	Status          string `json:"status" doc:"Gossip status: alive, dead or left"`
	Version         string `json:"version"`
	FencedCopies    int    `json:"fenced_copies,omitempty" doc:"Number of migrations whose process the host still runs although it was fenced. Any is an alarm."`
	FencedMigration string `json:"fenced_migration,omitempty" doc:"The oldest of these migrations"`
}

// Codes of errors. They are stable: programs match on them.
const (
	CodeInvalid     = "invalid-request"
	CodeForbidden   = "forbidden"
	CodeNotFound    = "not-found"
	CodeTooLate     = "too-late"    // there is a decision already
	CodeKeyReused   = "key-reused"  // the idempotency key belongs to another request
	CodeNoLeader    = "no-leader"   // no server leads at present, or the leader was lost: try again
	CodeUnreachable = "unreachable" // a host does not answer
	CodeInternal    = "internal"
	CodeBusy        = "busy"        // an agent's certificate has too many requests under way
	CodeUnsettled   = "unsettled"   // a migration is under way
	CodeDiskFull    = "disk-full"   // too few servers have room for another migration
	CodeNoMajority  = "no-majority" // too few servers would be left
	CodeEventsGone  = "events-gone" // the server cannot go on from that event

	CodeUnauthorized = "unauthorized" // there is no token, or it is not valid

	CodeAddressTaken = "address-taken" // there is such a service address
	CodeAddressUnfit = "address-unfit" // the host cannot have this service address
	CodeAddressHeld  = "address-held"  // the service address is in a migration
	// The service address is written down, and its host does not have it yet.
	CodeAddressPending = "address-pending"
)

// Error is a request that failed, as problem+json.
type Error struct {
	Status int    `json:"status" doc:"HTTP status code"`
	Title  string `json:"title" doc:"HTTP status text"`
	Code   string `json:"code" doc:"Stable machine-readable error code"`
	Detail string `json:"detail" doc:"Human-readable error message"`
	// Errors are the single findings of a request that is not valid.
	Errors []string `json:"errors,omitempty"`
}

func (e *Error) Error() string {
	if len(e.Errors) == 0 {
		return e.Detail
	}
	return fmt.Sprintf("%s: %s", e.Detail, strings.Join(e.Errors, "; "))
}

// GetStatus is the HTTP status. The name is that of huma's interface for errors.
func (e *Error) GetStatus() int { return e.Status }

// ContentType turns the type of a JSON document into that of a problem; huma
// asks for it.
func (e *Error) ContentType(string) string { return "application/problem+json" }

// KeyHeader is the header that may carry a request's idempotency key.
const KeyHeader = "Idempotency-Key"
