package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/cmd/internal/serve"
	"github.com/pagurus-project/pagurus/internal/pidspace"
)

func newRandomizePIDs() *cobra.Command {
	return &cobra.Command{
		Use:   "randomize-pids",
		Short: "Continue this host's PIDs at a random offset",
		Long: `A migrated process keeps its PIDs, and hosts that have just booted all use the same ones.
This command advances the kernel's PID counter to a random value, so that processes that start
afterwards rarely conflict with those of another host. Running processes are not affected.
pagurus-pids.service runs it early in each boot.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			last, err := pidspace.Randomize()
			if err != nil {
				return serve.Failure{Err: err}
			}
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "New PIDs continue after %d.\n", last)
			return err
		},
	}
}
