package main

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newLimits(s *settings) *cobra.Command {
	var (
		wanted    migrate.Limits
		bandwidth string
	)
	cmd := &cobra.Command{
		Use:   "limits",
		Short: "Show or set concurrency and bandwidth limits",
		Long: `Shows the cluster's limits and changes those given as flags. 0 means unlimited.

A migration that would exceed a limit is queued as PENDING. The highest --priority
starts first. Priority rises by one for every ten seconds of waiting, to prevent
starvation.

A migration without its own --bandwidth gets the host's bandwidth divided by --outgoing
or --incoming. If neither is set, it gets the full bandwidth and other migrations wait.`,
		Example: "  migratectl limits --outgoing 2 --incoming 2 --bandwidth 5Gbit\n  migratectl limits --bandwidth 0",
		Args:    cobra.NoArgs,
	}
	flags := cmd.Flags()
	flags.IntVar(&wanted.Cluster, "cluster", 0, "maximum concurrent migrations in the cluster")
	flags.IntVar(&wanted.Outgoing, "outgoing", 0, "maximum concurrent migrations from one host")
	flags.IntVar(&wanted.Incoming, "incoming", 0, "maximum concurrent migrations to one host")
	flags.StringVar(&bandwidth, "bandwidth", "0", "total migration `RATE` per host and direction, such as 1Gbit")
	cmd.RunE = s.asking(func(cmd *cobra.Command, client *api.Client, _ []string) error {
		if min(wanted.Cluster, wanted.Outgoing, wanted.Incoming) < 0 {
			return errors.New("limits must not be negative; use 0 for unlimited")
		}
		if bandwidth != "0" {
			if err := (*bitRate)(&wanted.BandwidthBytes).Set(bandwidth); err != nil {
				return err
			}
		}
		before, err := client.Limits(cmd.Context())
		if err != nil {
			return refused(err)
		}
		l := migrate.Limits{
			Cluster: either(cmd, "cluster", wanted.Cluster, before.Cluster), Outgoing: either(cmd, "outgoing", wanted.Outgoing, before.Outgoing),
			Incoming: either(cmd, "incoming", wanted.Incoming, before.Incoming), BandwidthBytes: either(cmd, "bandwidth", wanted.BandwidthBytes, before.BandwidthBytes),
		}
		if l != before {
			if err := client.SetLimits(cmd.Context(), l); err != nil {
				return refused(err)
			}
		}
		return s.output(cmd).write(l, func(w io.Writer) {
			row := []string{fmt.Sprint(l.Cluster), fmt.Sprint(l.Outgoing), fmt.Sprint(l.Incoming), bits(l.BandwidthBytes)}
			for i, cell := range row {
				if cell[0] == '0' {
					row[i] = "none"
				}
			}
			table(w, []string{"CLUSTER", "OUTGOING", "INCOMING", "BANDWIDTH"}, [][]string{row})
		})
	})
	return cmd
}

// either is a flag's value if that was given.
func either[T any](cmd *cobra.Command, flag string, given, otherwise T) T {
	if cmd.Flags().Changed(flag) {
		return given
	}
	return otherwise
}
