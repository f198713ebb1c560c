package main

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// A dryRun checks the migrations of a drain independently.
type dryRun struct {
	client *api.Client
	host   string
	req    api.DrainRequest
	checks map[string]migrate.Check // by request
}

// An outlook is what a drain would do.
type outlook struct {
	migrate.Drain
	planned  []migrate.PlannedTree
	checked  map[int][]migrate.Finding // the hosts' blockers and their advice to carry more, by PID
	proposes bool                      // the coordinator takes proposed policies
}

func (s *settings) drainDryRun(cmd *cobra.Command, client *api.Client, host string, req api.DrainRequest) error {
	r := &dryRun{client, host, req, make(map[string]migrate.Check)}
	now, err := r.look(cmd.Context())
	commands, then := []string(nil), now
	if err == nil && now.proposes && countStaying(now.Drain) > 0 {
		commands, then, err = r.propose(cmd.Context(), now)
	}
	if err != nil {
		return err
	}
	d := now.Drain
	document := map[string]any{"trees": d.Trees, "findings": d.Findings, "warnings": append([]migrate.Finding{}, d.Warnings...), "policy_commands": append([]string{}, commands...)}
	err = s.output(cmd).write(document, func(w io.Writer) {
		fmt.Fprintf(w, "A drain of %s would move %d of %s. The destinations may differ.\n", host, d.Count(migrate.TreeWaiting), plural(len(d.Trees), "tree"))
		if len(commands) > 0 {
			drainFindings(w, d)
			describeProposals(w, commands, then.Drain)
		}
		drainDetails(w, then.Drain)
	})
	if err == nil && countStaying(d) > 0 {
		return &exitError{exitRefused, nil}
	}
	return err
}

func (r *dryRun) look(ctx context.Context) (o outlook, err error) {
	plan, err := planDrain(ctx, r.client, r.host, r.req)
	if err != nil {
		return o, refusedFor(err, api.CodeNotFound, api.CodeInvalid)
	}
	o = outlook{planned: plan.Trees, checked: make(map[int][]migrate.Finding), proposes: plan.TakesPolicies}
	o.Drain = migrate.Drain{Host: r.host, Trees: []migrate.DrainedTree{}, Findings: []migrate.TreeFindings{}, Warnings: plan.Warnings}
	for _, p := range plan.Trees {
		t := migrate.DrainedTree{PID: p.PID, Command: p.Command, Workload: p.Owner(), Restartable: p.Restartable, State: migrate.TreeWaiting, Cohort: p.Cohort, Local: p.Local}
		if p.Why != "" {
			t.State, t.Why = migrate.TreeStays, p.Why
		} else if p.With == 0 {
			c, err := r.check(ctx, p, plan.Surveyed)
			if err != nil {
				return o, refused(err)
			}
			o.checked[p.PID] = slices.Concat(c.Blockers, slices.DeleteFunc(slices.Clone(c.Warnings), func(f migrate.Finding) bool { return f.Code != migrate.CodeCarried }))
			f := migrate.TreeFindings{PID: p.PID, Command: p.Command, Blockers: slices.Concat(p.Blockers, c.Blockers), Warnings: c.Warnings}
			if c.Movable && len(p.Blockers) == 0 {
				t.To, f.Addresses = c.Placement[0].Host, c.ServedAddresses
			} else {
				t.State, t.Why = migrate.TreeStays, migrate.Briefly(f.Blockers)
			}
			o.Findings = append(o.Findings, f)
		}
		o.Trees = append(o.Trees, t)
	}
	o.joinCohorts()
	return o, nil
}

// joinCohorts gives all trees of a cohort the outcome of its first migration, or of one that is refused.
func (o *outlook) joinCohorts() {
	deciding := make(map[int]migrate.DrainedTree)
	for i, t := range o.Trees {
		if _, known := deciding[t.Cohort]; o.planned[i].With == 0 && (!known || t.State == migrate.TreeStays) {
			deciding[t.Cohort] = t
		}
	}
	for i := range o.Trees {
		if t, first := &o.Trees[i], deciding[o.Trees[i].Cohort]; t.Cohort != 0 && t.PID != first.PID && t.State != migrate.TreeStays {
			t.State, t.To, t.Why = first.State, first.To, "together with "+treeName(first.PID, first.Command, first.Workload)
		}
	}
}

// check asks only once about the same tree with the same options.
func (r *dryRun) check(ctx context.Context, p migrate.PlannedTree, surveyed bool) (c migrate.Check, err error) {
	req := api.CheckRequest{PID: p.PID, From: r.host, To: migrate.AnyHost, Require: r.req.Require, Options: p.Options}
	c, known := r.checks[fmt.Sprint(req)]
	if !known {
		c, err = checkForDrain(ctx, r.client, req, surveyed)
		r.checks[fmt.Sprint(req)] = c
	}
	return c, err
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
