package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newCheck(s *settings) *cobra.Command {
	var (
		req   api.CheckRequest
		all   bool
		named workloadName
	)
	cmd := &cobra.Command{
		Use:   "check PID",
		Short: "Check whether a process can be migrated",
		Long: `Inspects a process tree and lists everything that blocks its migration. With --to,
it also checks the destination. The process is stopped briefly with ptrace and is
not changed.

For a container or unit, check prints the storage plan: each place that the workload
can write, and whether it is carried, shared, equal on both hosts, or stays.

By default, check prints blockers and the warnings that need your attention, grouped
by cause. --all and --json list every finding, and classify every thread, mapping and
file descriptor:

  moved      restored exactly
  recreated  reinitialized on the destination
  degraded   restored with a difference
  lost       not restored; the process continues without it
  blocker    prevents the migration

The exit code is 0 if the process can be migrated and 2 if it cannot.`,
		Example: `  migratectl check 4711
  migratectl check 4711 --to host-b
  migratectl check 4711 --to host-b --all
  migratectl check 4711 --to host-b --json | jq .blockers`,
		Args: named.args,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if err := named.delegate(cmd); err != nil {
				return err
			}
			if req.PID, req.Workload, req.WithWorkloads, err = named.parse(args); err != nil {
				return err
			}
			if err := req.Options.Validate(); err != nil {
				return err
			}
			client, target, err := s.client(cmd.Context())
			if err != nil {
				return named.suggestNamespace(err)
			}
			defer client.Close()
			if req.From, err = target.source(req.From); err != nil {
				return err
			}
			c, err := client.Check(cmd.Context(), req)
			if err != nil {
				return refused(err)
			}
			if req.Workload != "" && len(c.Tree) > 0 {
				req.PID = c.Tree[0].PID
			}
			if err := s.output(cmd).write(c, func(w io.Writer) { explainCheck(w, req, c, all) }); err != nil {
				return err
			}
			if !c.Movable {
				refusal := &exitError{exitRefused, fmt.Errorf("%s cannot move: %s", cmp.Or(req.Workload, fmt.Sprint("process ", req.PID)), formatBlockers(c.Blockers, all))}
				return withCommand(refusal, c.Blockers, os.Args[1:])
			}
			return nil
		},
	}
	addFrom(cmd, &req.From)
	named.addFlags(cmd)
	addTransferBoot(cmd, &req.Options)
	flags := cmd.Flags()
	flags.StringVar(&req.To, "to", "", "destination `HOST`, or \"any\" (default: check the source only)")
	addRequire(cmd, &req.Require)
	flags.BoolVar(&all, "all", false, "list every finding and every resource, including those that need no action")
	addCarry(cmd, &req.Options)
	addWithAddress(cmd, &req.Options)
	addOutside(cmd, &req.Options)
	addIgnoreCPUFeatures(cmd, &req.Options.IgnoreCPUFeatures)
	addPIDs(cmd, &req.Options.PIDs)
	addUsers(cmd, &req.Options)
	addConsent(cmd, &req.Options.Accept, &req.Options.AllowDegraded)
	groupMoveFlags(cmd)
	return cmd
}

// addFrom adds the flag that names the source.
func addFrom(cmd *cobra.Command, from *string) {
	cmd.Flags().StringVar(from, "from", "", "source `HOST` (default: this host; required outside a cluster host)")
}

func explainCheck(w io.Writer, req api.CheckRequest, c migrate.Check, all bool) {
	if all {
		listObjects(w, c.Objects)
	}
	listStorage(w, c.Storage, all)
	shown := slices.DeleteFunc(slices.Clone(c.Warnings), func(f migrate.Finding) bool { return !all && !f.NeedsAttention() })
	for _, line := range findingLines(shown, all) {
		fmt.Fprintln(w, "warning:", line)
	}
	defer placement(w, c.Placement)
	if !c.Movable {
		return // an error, and printed as one
	}
	for _, p := range c.Tree {
		fmt.Fprintf(w, "%d (%s): %s, %s\n", p.PID, program(p.Command), plural(p.Threads, "thread"), size(p.ResidentBytes))
	}
	where := "away"
	if len(c.Placement) > 0 {
		where = "to " + c.Placement[0].Host
	} else if req.To != "" {
		where = "to " + req.To
	}
	what := cmp.Or(groupNames(append([]string{req.Workload}, req.WithWorkloads...)), fmt.Sprint("process ", req.PID))
	fmt.Fprintf(w, "%s%s can move %s.\n", strings.ToUpper(what[:1]), what[1:], strings.TrimSpace(where))
}

// listObjects writes a table of them. Why one has its class is among the warnings and blockers that follow.
func listObjects(w io.Writer, objects []migrate.Object) {
	var rows [][]string
	for _, o := range objects {
		pid, fd := "-", "-"
		if o.PID != 0 {
			pid = fmt.Sprint(o.PID)
		}
		if o.FD != nil {
			fd = fmt.Sprint(*o.FD)
		}
		rows = append(rows, []string{string(o.Class), pid, fd, oneLine(o.Kind), oneLine(cmp.Or(o.Name, o.Why))})
	}
	table(w, []string{"CLASS", "PID", "FD", "KIND", "NAME"}, rows)
	fmt.Fprintln(w)
}
