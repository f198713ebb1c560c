package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// drainDryRun checks each tree of a host independently.
func (s *settings) drainDryRun(cmd *cobra.Command, client *api.Client, host string, req api.DrainRequest) error {
	planned, err := planDrain(cmd.Context(), client, host, req)
	if err != nil {
		return refusedFor(err, api.CodeNotFound, api.CodeInvalid)
	}
	d := migrate.Drain{Host: host, Trees: []migrate.DrainedTree{}, Findings: []migrate.TreeFindings{}, Warnings: planned.Warnings}
	for _, p := range planned.Trees {
		t := migrate.DrainedTree{PID: p.PID, Command: p.Command, Workload: p.Owner(), Restartable: p.Restartable, State: migrate.TreeWaiting}
		if p.Why != "" {
			t.State, t.Why = migrate.TreeStays, p.Why
			d.Trees = append(d.Trees, t)
			continue
		}
		c, err := checkForDrain(cmd.Context(), client, api.CheckRequest{PID: p.PID, From: host, To: migrate.AnyHost, Require: req.Require, Options: p.Options}, planned.Surveyed)
		if err != nil {
			return refused(err)
		}
		c.Movable, c.Blockers = c.Movable && len(p.Blockers) == 0, append(p.Blockers, c.Blockers...)
		f := migrate.TreeFindings{PID: p.PID, Command: p.Command, Blockers: c.Blockers, Warnings: c.Warnings}
		if c.Movable {
			t.To, f.Addresses = c.Placement[0].Host, c.ServedAddresses
		} else {
			t.State, t.Why = migrate.TreeStays, migrate.Briefly(c.Blockers)
		}
		d.Trees, d.Findings = append(d.Trees, t), append(d.Findings, f)
	}
	err = s.output(cmd).write(map[string]any{"trees": d.Trees, "findings": d.Findings, "warnings": append([]migrate.Finding{}, d.Warnings...)}, func(w io.Writer) {
		fmt.Fprintf(w, "A drain of %s would move %d of %s. The destinations may differ.\n", host, d.Count(migrate.TreeWaiting), plural(len(d.Trees), "tree"))
		drainDetails(w, d)
	})
	if err == nil && countStaying(d) > 0 {
		return &exitError{exitRefused, nil}
	}
	return err
}

// planDrain makes the plan itself if the coordinator is of a release that cannot.
func planDrain(ctx context.Context, client *api.Client, host string, req api.DrainRequest) (plan api.DrainPlan, err error) {
	if plan, err = client.PlanDrain(ctx, host, req); !hasCode(err, api.CodeNotFound) {
		return plan, err
	}
	list, err := client.Processes(ctx, host)
	for _, p := range migrate.Roots(list.Processes) {
		why, err := excluded(ctx, client, host, migrate.Tree(list.Processes, p.PID), req.Options)
		if err != nil {
			return plan, err
		}
		plan.Trees = append(plan.Trees, migrate.PlannedTree{Process: p, Why: why, Options: req.Options})
	}
	return plan, err
}

// checkForDrain checks a tree together with the service addresses that a drain would migrate with it. Those are
// in the request if they have been assigned, and otherwise follow from the tree's listeners.
func checkForDrain(ctx context.Context, client *api.Client, req api.CheckRequest, assigned bool) (migrate.Check, error) {
	c, err := client.Check(ctx, req)
	if err != nil || assigned {
		c.ServedAddresses = req.Options.WithAddresses
		return c, err
	}
	take, blockers := c.DrainAddresses(req.PID, req.From, req.Options)
	if len(take) > 0 {
		req.Options.WithAddresses = take
		return client.Check(ctx, req)
	}
	c.Movable, c.Blockers = c.Movable && len(blockers) == 0, append(c.Blockers, blockers...)
	return c, nil
}
