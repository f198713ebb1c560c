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
	list, err := client.Processes(cmd.Context(), host)
	if err != nil {
		return refusedFor(err, api.CodeNotFound)
	}
	d := migrate.Drain{Host: host, Trees: []migrate.DrainedTree{}, Findings: []migrate.TreeFindings{}}
	for _, p := range migrate.Roots(list.Processes) {
		why, err := excluded(cmd.Context(), client, host, migrate.Tree(list.Processes, p.PID), req.Options)
		if err != nil {
			return refused(err)
		}
		if why != "" {
			d.Trees = append(d.Trees, migrate.DrainedTree{PID: p.PID, Command: p.Command, State: migrate.TreeStays, Why: why})
			continue
		}
		c, err := checkForDrain(cmd.Context(), client, api.CheckRequest{PID: p.PID, From: host, To: migrate.AnyHost, Require: req.Require, Options: req.Options})
		if err != nil {
			return refused(err)
		}
		t := migrate.DrainedTree{PID: p.PID, Command: p.Command, State: migrate.TreeWaiting}
		f := migrate.TreeFindings{PID: p.PID, Command: p.Command, Blockers: c.Blockers, Warnings: c.Warnings}
		if c.Movable {
			t.To, f.Addresses = c.Placement[0].Host, c.ServedAddresses
		} else {
			t.State, t.Why = migrate.TreeStays, migrate.Briefly(c.Blockers)
		}
		d.Trees, d.Findings = append(d.Trees, t), append(d.Findings, f)
	}
	err = s.output(cmd).write(map[string]any{"trees": d.Trees, "findings": d.Findings}, func(w io.Writer) {
		fmt.Fprintf(w, "A drain of %s would move %d of %s. The destinations may differ.\n", host, d.Count(migrate.TreeWaiting), plural(len(d.Trees), "tree"))
		drainDetails(w, d)
	})
	if err == nil && d.Count(migrate.TreeStays) > 0 {
		return &exitError{exitRefused, nil}
	}
	return err
}

// checkForDrain checks a tree together with the service addresses that a drain would migrate with it.
func checkForDrain(ctx context.Context, client *api.Client, req api.CheckRequest) (migrate.Check, error) {
	c, err := client.Check(ctx, req)
	if err != nil {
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
