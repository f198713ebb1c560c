package api

import (
	"cmp"
	"context"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// Load is one measurement of all hosts that are alive, by name.
type Load struct {
	Since  time.Time  `json:"since" doc:"Start of the measurement"`
	At     time.Time  `json:"at" doc:"End of the measurement"`
	Hosts  []HostLoad `json:"hosts"`
	Silent []HostNote `json:"silent" doc:"Hosts that did not report their load"`
}

// A HostNote says why something is so with a host.
type HostNote struct {
	Host string `json:"host"`
	Why  string `json:"why"`
}

// Demand is for processors. One that is full runs no more than one that is just busy: what waits tells them apart.
type Demand struct {
	Running float64 `json:"running" doc:"Average number of threads running on a CPU"`
	Waiting float64 `json:"waiting" doc:"Average number of threads waiting for a CPU"`
}

// Wanted is the processors that it would have taken for none to wait.
func (d Demand) Wanted() float64 { return d.Running + d.Waiting }

// Pressure is the kernel's pressure stall information.
type Pressure struct {
	CPU    float64 `json:"cpu" doc:"Fraction of time (0 to 1) in which some task was stalled on CPU"`
	Memory float64 `json:"memory" doc:"Fraction of time (0 to 1) in which some task was stalled on memory"`
	IO     float64 `json:"io" doc:"Fraction of time (0 to 1) in which some task was stalled on I/O"`
}

// MaxTrees is how many trees a [HostLoad] tells of.
const MaxTrees = 50

// HostLoad is how busy a host is.
type HostLoad struct {
	Name          string         `json:"name"`
	Labels        migrate.Labels `json:"labels,omitempty"`
	Unschedulable bool           `json:"unschedulable" doc:"Whether the host is drained"`
	CPUs          int            `json:"cpus"`
	Demand
	MemoryBytes uint64        `json:"memory_bytes"`
	FreeBytes   uint64        `json:"free_bytes"`
	Pressure    *Pressure     `json:"pressure,omitempty" doc:"Pressure stall information; omitted if the kernel does not provide it"`
	Trees       []TreeLoad    `json:"trees" doc:"The 50 process trees with the largest share of CPU or memory, largest first"`
	Processes   []ProcessLoad `json:"processes,omitempty" doc:"Per-process load; included only in requests for a single host"`
}

// CPULoad is the share of its processors that is wanted; above 1 there are too few.
func (h *HostLoad) CPULoad() float64 { return h.Wanted() / float64(h.CPUs) }

// MemoryLoad is the share of its memory that is used, plus the pressure on it: what thrashes seems to be free.
func (h *HostLoad) MemoryLoad() float64 {
	used := 1 - float64(h.FreeBytes)/float64(h.MemoryBytes)
	if h.Pressure != nil {
		used += h.Pressure.Memory
	}
	return used
}

// SortTrees puts those first that have most of its processors or of its memory, and keeps [MaxTrees].
func (h *HostLoad) SortTrees() {
	size := func(t TreeLoad) float64 {
		return max(t.Wanted()/float64(h.CPUs), float64(t.ResidentBytes)/float64(h.MemoryBytes))
	}
	slices.SortFunc(h.Trees, func(a, b TreeLoad) int { return cmp.Or(cmp.Compare(size(b), size(a)), cmp.Compare(a.PID, b.PID)) })
	h.Trees = h.Trees[:min(len(h.Trees), MaxTrees)]
}

// TreeLoad is the sum over a process and all below it, which move as one.
type TreeLoad struct {
	PID     int    `json:"pid"`
	Command string `json:"command"`
	UID     int    `json:"uid"`
	Demand
	ResidentBytes uint64 `json:"resident_bytes" doc:"Sum of resident memory; shared pages count once per process"`
	Processes     int    `json:"processes"`
	Threads       int    `json:"threads"`
	Sockets       int    `json:"sockets"`
	Migration     string `json:"migration,omitempty" doc:"ID of an active migration that involves this tree"`
	Workload      string `json:"workload,omitempty" doc:"Container or unit that the tree belongs to"`
}

// ProcessLoad is that of one process, and of the children that it has waited for.
type ProcessLoad struct {
	migrate.Process
	Demand
}

// Load returns the latest measurement. If there is no recent one that takes a second.
func (c *Client) Load(ctx context.Context) (Load, error) {
	return do[Load](ctx, c, http.MethodGet, "/v1/load", nil)
}

// LoadOf is like Load for one host, with each of its processes; see CodeUnreachable.
func (c *Client) LoadOf(ctx context.Context, host string) (HostLoad, error) {
	return do[HostLoad](ctx, c, http.MethodGet, "/v1/hosts/"+url.PathEscape(host)+"/load", nil)
}

// Loads yields one measurement after the other, across changes of leaders. Who is slow misses some. An error is the last thing it yields.
func (c *Client) Loads(ctx context.Context) iter.Seq2[Load, error] {
	return func(yield func(Load, error) bool) {
		if err := follow(ctx, c, func() string { return "/v1/load/events" }, func(l Load) bool { return yield(l, nil) }); err != nil {
			yield(Load{}, err)
		}
	}
}
