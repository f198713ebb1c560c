package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

func newHostsRemove(s *settings) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "rm HOST",
		Short: "Remove a host and revoke its certificates",
		Long: `Removes a host's agent and coordinator from the cluster, and revokes their certificates
and the operator certificate that the host got from init or join. The name can be reused.

Drain the host first. Its processes keep running, but lose their relayed streams.
Checkpoints taken on it can then be restored only with --unverified.

Without --force, the exit code is 2 while the host takes part in a migration, has a
service address or the CA key, or forwards connections or streams.`,
		Example: "  migratectl drain web-2 --wait && migratectl hosts rm web-2",
		Args:    one("HOST"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			removed, err := client.RemoveHost(cmd.Context(), args[0], force)
			if err != nil {
				return refusedFor(err, api.CodeNotFound, api.CodeHostInUse, api.CodeNoMajority, api.CodeInvalid)
			}
			return s.output(cmd).write(removed, func(w io.Writer) {
				fmt.Fprintf(w, "Removed %s and revoked its certificates. You can stop its daemons now.\n", removed.Name)
			})
		}),
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove the host even if it is in use or unknown")
	return cmd
}
