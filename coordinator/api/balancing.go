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
	On bool `json:"on,omitempty" doc:"it moves processes; else it only proposes, when it is asked"`

	CPUThreshold    float64       `json:"cpu_threshold,omitempty" minimum:"0" maximum:"100" doc:"a host is overloaded if more than this share of its processors is wanted; 0.8"`
	MemoryThreshold float64       `json:"memory_threshold,omitempty" minimum:"0" maximum:"1" doc:"or if more of its memory is used; 0.9"`
	Hold            time.Duration `json:"hold_ns,omitempty" minimum:"0" maximum:"86400000000000" doc:"for so long without a break, before anything leaves it; a minute"`
	CoolDown        time.Duration `json:"cool_down_ns,omitempty" minimum:"0" maximum:"86400000000000" doc:"for which a process stays where it has moved, or has failed to leave; ten minutes"`
	Payback         time.Duration `json:"payback_ns,omitempty" minimum:"0" maximum:"86400000000000" doc:"within which a move has to be worth its cost; five minutes"`
	Budget          int           `json:"budget,omitempty" minimum:"0" maximum:"5000" doc:"migrations in any hour, those that fail included; 20"`
	Interval        time.Duration `json:"interval_ns,omitempty" minimum:"0" maximum:"60000000000" doc:"of measurements, also those for others, from 100 ms; ten seconds"`

	Among   migrate.Labels  `json:"among,omitempty" doc:"only hosts with these labels take part"`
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
		errs = append(errs, errors.New("the interval is 100 ms at least"))
	}
	if b.Options.Rehearse || len(b.Options.WithAddresses) > 0 {
		errs = append(errs, errors.New("the balancer does not rehearse, and has no addresses that go along with each process"))
	}
	return errors.Join(errs...)
}

// Proposals are what the balancer makes of a measurement.
type Proposals struct {
	Proposals  []Proposal `json:"proposals" doc:"the most urgent first; no host is in two"`
	Unhelped   []HostNote `json:"unhelped" doc:"overloaded hosts for which there is none, and hosts that have not told their load"`
	BudgetLeft int        `json:"budget_left" doc:"migrations that it may ask for now"`
}

// A Proposal is a move that is worth its cost.
type Proposal struct {
	PID     int    `json:"pid"`
	Command string `json:"command"`
	From    Shift  `json:"from"`
	To      Shift  `json:"to"`

	Benefit    float64 `json:"benefit" doc:"overload that it does away with within the payback time, in seconds of a processor"`
	Cost       float64 `json:"cost" doc:"predicted, in the same unit"`
	CopyMS     float64 `json:"copy_ms" doc:"predicted"`
	DowntimeMS float64 `json:"downtime_ms" doc:"predicted"`

	Why   string `json:"why" doc:"in a sentence, which becomes the cause of the migration"`
	Waits string `json:"waits,omitempty" doc:"why it is not carried out yet"`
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
