package main

import (
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

func newPs(s *settings) *cobra.Command {
	var (
		host  string
		check bool
	)
	cmd := &cobra.Command{
		Use:   "ps",
		Short: "List processes on the cluster's hosts",
		Long: `Lists the processes on all hosts or on one, except kernel threads and the Pagurus
daemons. A listed process may still have blockers: use "migratectl check" for one
process, or --check for a whole host.

Command lines are truncated to the terminal width. Piped and --json output is complete.`,
		Example: `  migratectl ps
  migratectl ps --host host-a
  migratectl ps --host host-a --check`,
		Args: cobra.NoArgs,
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, _ []string) error {
			if check {
				return s.checkHost(cmd, client, host)
			}
			list, err := client.Processes(cmd.Context(), host)
			if err != nil {
				return err
			}
			if len(list.Unreachable) > 0 {
				fmt.Fprintln(cmd.ErrOrStderr(), "migratectl: the list is incomplete: no response from", strings.Join(list.Unreachable, ", "))
			}
			return s.output(cmd).write(list, func(w io.Writer) {
				var rows [][]string
				for _, p := range list.Processes {
					rows = append(rows, []string{
						p.Host, strconv.Itoa(p.PID), strconv.Itoa(p.PPID), strconv.Itoa(p.UID), p.State,
						strconv.Itoa(p.Threads), size(p.ResidentBytes), strconv.Itoa(p.Sockets), p.Migration, commandOf(p),
					})
				}
				var text strings.Builder
				table(&text, []string{"HOST", "PID", "PPID", "UID", "STATE", "THREADS", "SIZE", "SOCKETS", "MIGRATION", "COMMAND"}, rows)
				width := columns(cmd.OutOrStdout())
				for line := range strings.Lines(text.String()) {
					fmt.Fprintln(w, clip(strings.TrimSuffix(line, "\n"), width))
				}
			})
		}),
	}
	cmd.Flags().StringVar(&host, "host", "", "show only processes on this `HOST`")
	cmd.Flags().BoolVar(&check, "check", false, "check whether each process can be migrated (stops each one briefly)")
	return cmd
}
