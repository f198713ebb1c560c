package api

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// Balancing is what the balancer goes by. A number that is 0 stands for its default.
type Balancing struct {
	On bool `json:"on,omitempty" doc:"Whether the balancer migrates processes. When off, it only makes proposals on request"`

	CPUThreshold    float64       `json:"cpu_threshold,omitempty" minimum:"0" maximum:"100" doc:"CPU demand per CPU above which a host is overloaded; default 0.8"`
	MemoryThreshold float64       `json:"memory_threshold,omitempty" minimum:"0" maximum:"1" doc:"Fraction of memory in use above which a host is overloaded; default 0.9"`
	Hold            time.Duration `json:"hold_ns,omitempty" minimum:"0" maximum:"86400000000000" doc:"How long a host must stay overloaded before a process is moved; default 1 min"`
	CoolDown        time.Duration `json:"cool_down_ns,omitempty" minimum:"0" maximum:"86400000000000" doc:"Minimum time between migration attempts for the same process; default 10 min"`
	Payback         time.Duration `json:"payback_ns,omitempty" minimum:"0" maximum:"86400000000000" doc:"Time within which a migration's benefit must exceed its cost; default 5 min"`
	Budget          int           `json:"budget,omitempty" minimum:"0" maximum:"5000" doc:"Maximum migrations per hour, including failed ones; default 20"`
	Interval        time.Duration `json:"interval_ns,omitempty" minimum:"0" maximum:"60000000000" doc:"Time between load measurements, also for /v1/load; minimum 100 ms, default 10 s"`

	Among   migrate.Labels  `json:"among,omitempty" doc:"Balance only hosts with these labels"`
	Options migrate.Options `json:"options,omitzero"`
}

// WithDefaults fills in what is zero, but for the options.
func (b Balancing) WithDefaults() Balancing {
	b.CPUThreshold, b.MemoryThreshold = cmp.Or(b.CPUThreshold, 0.8), cmp.Or(b.MemoryThreshold, 0.9)
	b.Hold, b.CoolDown, b.Payback = cmp.Or(b.Hold, time.Minute), cmp.Or(b.CoolDown, 10*time.Minute), cmp.Or(b.Payback, 5*time.Minute)
	b.Budget, b.Interval = cmp.Or(b.Budget, 20), cmp.Or(b.Interval, 10*time.Second)
	return b
}

// Validate reports what is wrong beside the ranges in the fields' tags, which the server checks first.
func (b Balancing) Validate() error {
	errs := []error{b.Among.Validate(), b.Options.Validate()}
	if b.Interval != 0 && b.Interval < 100*time.Millisecond {
		errs = append(errs, errors.New("the interval must be at least 100 ms"))
	}
	if b.Options.Rehearse || len(b.Options.WithAddresses) > 0 {
		errs = append(errs, errors.New("the balancer does not support the rehearse and with-address options"))
	}
	if len(b.Options.With) > 0 {
		errs = append(errs, errors.New("the balancer does not support the with option"))
	}
	return errors.Join(errs...)
}

// Proposals are what the balancer makes of a measurement.
type Proposals struct {
	Proposals  []Proposal `json:"proposals" doc:"Proposed migrations, most urgent first. Each host appears at most once"`
	Unhelped   []HostNote `json:"unhelped" doc:"Overloaded hosts without a proposal, and hosts that did not report their load"`
	BudgetLeft int        `json:"budget_left" doc:"Migrations remaining in the hourly budget"`
}

// A Proposal is a move that is worth its cost.
type Proposal struct {
	PID     int    `json:"pid"`
	Command string `json:"command"`
	From    Shift  `json:"from"`
	To      Shift  `json:"to"`

	Benefit    float64 `json:"benefit" doc:"Overload avoided within the payback time, in CPU seconds"`
	Cost       float64 `json:"cost" doc:"Predicted cost in CPU seconds"`
	CopyMS     float64 `json:"copy_ms" doc:"Predicted copy time"`
	DowntimeMS float64 `json:"downtime_ms" doc:"Predicted downtime"`

	Why   string `json:"why" doc:"Explanation, recorded as the migration's cause"`
	Waits string `json:"waits,omitempty" doc:"Why the migration has not started yet"`
}

// A Shift is what a move would do to a host's shares of processors and of memory.
type Shift struct {
	Host         string  `json:"host"`
	CPUBefore    float64 `json:"cpu_before"`
	CPUAfter     float64 `json:"cpu_after"`
	MemoryBefore float64 `json:"memory_before"`
	MemoryAfter  float64 `json:"memory_after"`
}

// Balancing returns what the balancer goes by, with the defaults filled in.
func (c *Client) Balancing(ctx context.Context) (Balancing, error) {
	return do[Balancing](ctx, c, http.MethodGet, "/v1/balancing", nil)
}

// SetBalancing sets all of it, and returns it as Balancing does.
func (c *Client) SetBalancing(ctx context.Context, b Balancing) (Balancing, error) {
	return do[Balancing](ctx, c, http.MethodPut, "/v1/balancing", b)
}

// Proposals returns what the balancer would move now, whether it is on or not. No process is touched.
func (c *Client) Proposals(ctx context.Context) (Proposals, error) {
	return do[Proposals](ctx, c, http.MethodGet, "/v1/balancing/proposals", nil)
}
