package main

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newCheck(s *settings) *cobra.Command {
	var (
		req api.CheckRequest
		all bool
	)
	cmd := &cobra.Command{
		Use:   "check PID",
		Short: "Find out whether a process can move, and what stands in the way",
		Long: `Looks at a process, and with --to at the host that it would move to, and lists
everything that stands in the way of a move. Nothing is changed: the process is
stopped for a moment, as a debugger would, to look at it.

With --all, and in --json, every thread, mapping and descriptor of the tree is
listed with what a move makes of it:

  moved      it is there as it was
  recreated  it begins anew
  degraded   it is there, but otherwise
  lost       the tree goes on without
  blocker    the tree does not move with it

Exit code 0 means that it can move, 2 that it cannot.`,
		Example: `  migratectl check 4711
  migratectl check 4711 --to host-b
  migratectl check 4711 --to host-b --all
  migratectl check 4711 --to host-b --json | jq .blockers`,
		Args: one("PID"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if req.PID, err = parsePID(args[0]); err != nil {
				return err
			}
			if err := req.Options.Validate(); err != nil {
				return err
			}
			client, target, err := s.client(cmd.Context())
			if err != nil {
				return err
			}
			defer client.Close()
			if req.From, err = target.source(req.From); err != nil {
				return err
			}
			c, err := client.Check(cmd.Context(), req)
			if err != nil {
				return refused(err)
			}
			if err := s.output(cmd).write(c, func(w io.Writer) { explainCheck(w, req, c, all) }); err != nil {
				return err
			}
			if !c.Movable {
				return &exitError{exitRefused, fmt.Errorf("process %d cannot move: %s", req.PID, oneEach(c.Blockers))}
			}
			return nil
		},
	}
	addFrom(cmd, &req.From)
	flags := cmd.Flags()
	flags.StringVar(&req.To, "to", "", "the `HOST` that it would move to, or any (default: look at the source only)")
	addRequire(cmd, &req.Require)
	flags.BoolVar(&all, "all", false, "list everything that the tree consists of, also what moves as it is")
	addCarry(cmd, &req.Options)
	addWithAddress(cmd, &req.Options)
	addOutside(cmd, &req.Options)
	addPIDs(cmd, &req.Options.PIDs)
	addUsers(cmd, &req.Options)
	flags.BoolVar(&req.Options.AllowDegraded, "allow-degraded", false, "accept what cannot be restored as it was")
	return cmd
}

// addFrom adds the flag that names the source.
func addFrom(cmd *cobra.Command, from *string) {
	cmd.Flags().StringVar(from, "from", "", "the `HOST` that the process is on (default this host; needed outside of it)")
}

func explainCheck(w io.Writer, req api.CheckRequest, c migrate.Check, all bool) {
	if all {
		listObjects(w, c.Objects)
	}
	for _, f := range c.Warnings {
		fmt.Fprintln(w, "warning:", oneLine(f.String()))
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
	fmt.Fprintf(w, "Process %d can move %s.\n", req.PID, strings.TrimSpace(where))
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
	table(w, []string{"CLASS", "PID", "FD", "KIND", "WHAT"}, rows)
	fmt.Fprintln(w)
}
