package main

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newLoad(s *settings) *cobra.Command {
	var follow bool
	cmd := &cobra.Command{
		Use:   "load [HOST]",
		Short: "Show the load of all hosts, or of one host's processes",
		Long: `Shows the latest load measurement. If there is no recent one, measuring takes a second.

RUNNING and WAITING are the average numbers of threads running on a CPU and waiting
for one. CPU is their sum divided by the number of CPUs; above 100%, the host is
saturated. PRESSURE is the share of time in which a task was stalled on CPU, memory
and I/O (PSI).`,
		Example: `  migratectl load
  migratectl load host-a
  migratectl load --follow --json > load.jsonl     # record for the balancer simulator`,
		Args: cobra.MaximumNArgs(1),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			switch {
			case follow && len(args) > 0:
				return fmt.Errorf("--follow covers all hosts: omit %s", args[0])
			case follow:
				return s.followLoad(cmd, client)
			case len(args) > 0:
				h, err := client.LoadOf(cmd.Context(), args[0])
				if err != nil {
					return refusedFor(err, api.CodeNotFound)
				}
				return s.output(cmd).write(h, func(w io.Writer) { listProcessLoads(w, h) })
			}
			load, err := client.Load(cmd.Context())
			if err != nil {
				return err
			}
			return s.output(cmd).write(load, func(w io.Writer) { listLoad(w, load) })
		}),
	}
	cmd.Flags().BoolVar(&follow, "follow", false, "print each new measurement until interrupted (one per line with --json)")
	return cmd
}

func (s *settings) followLoad(cmd *cobra.Command, client *api.Client) error {
	for load, err := range client.Loads(cmd.Context()) {
		switch {
		case cmd.Context().Err() != nil:
			return nil // which is how it ends
		case err != nil:
		case s.json:
			err = json.NewEncoder(cmd.OutOrStdout()).Encode(load)
		default:
			err = s.output(cmd).write(load, func(w io.Writer) {
				fmt.Fprintln(w, "\n"+load.At.Local().Format(time.TimeOnly))
				listLoad(w, load)
			})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func percent(share float64) string { return fmt.Sprintf("%.0f%%", 100*share) }

func threads(average float64) string { return fmt.Sprintf("%.2f", average) }

func listLoad(w io.Writer, load api.Load) {
	var rows [][]string
	for _, h := range load.Hosts {
		pressure, first := "-", "-"
		if p := h.Pressure; p != nil {
			pressure = fmt.Sprint(percent(p.CPU), " ", percent(p.Memory), " ", percent(p.IO))
		}
		if len(h.Trees) > 0 {
			first = fmt.Sprintf("%d (%s)", h.Trees[0].PID, migrate.Program(h.Trees[0].Command))
		}
		rows = append(rows, []string{
			h.Name, strconv.Itoa(h.CPUs), threads(h.Running), threads(h.Waiting), percent(h.CPULoad()), percent(h.MemoryLoad()), pressure, first,
		})
	}
	table(w, []string{"HOST", "CPUS", "RUNNING", "WAITING", "CPU", "MEMORY", "PRESSURE", "LARGEST TREE"}, rows)
	listNotes(w, load.Silent)
}

func listProcessLoads(w io.Writer, h api.HostLoad) {
	var rows [][]string
	for _, p := range h.Processes {
		rows = append(rows, []string{
			strconv.Itoa(p.PID), strconv.Itoa(p.PPID), strconv.Itoa(p.UID), threads(p.Running), threads(p.Waiting), size(p.ResidentBytes), clip(p.Command, 80),
		})
	}
	listLoad(w, api.Load{Hosts: []api.HostLoad{h}})
	fmt.Fprintln(w)
	table(w, []string{"PID", "PPID", "UID", "RUNNING", "WAITING", "RESIDENT", "COMMAND"}, rows)
}

func listNotes(w io.Writer, notes []api.HostNote) {
	for _, n := range notes {
		fmt.Fprintf(w, "%s: %s.\n", n.Host, oneLine(n.Why))
	}
}
