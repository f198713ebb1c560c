package main

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

func newServers(s *settings) *cobra.Command {
	servers := &cobra.Command{
		Use:   "servers",
		Short: "List the coordinators, remove one, keep and restore what they know",
		Long: `Lists the coordinators. More than half of the voters have to be alive.

A coordinator that starts with an empty data_dir is added by itself. To replace
a dead one, remove it first, also if the new one gets its name: it must not vote
for the old one without what that has known.`,
		Args: cobra.NoArgs,
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, _ []string) error {
			all, err := client.Servers(cmd.Context())
			if err != nil {
				return err
			}
			return s.output(cmd).write(all, func(w io.Writer) { listServers(w, all) })
		}),
	}
	servers.AddCommand(&cobra.Command{
		Use:   "rm NAME",
		Short: "Take a coordinator out of the cluster",
		Long: `Takes a coordinator out of the cluster, be it alive or dead. To add it again,
start it with an empty data_dir.`,
		Args: one("NAME"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			rest, err := client.RemoveServer(cmd.Context(), args[0])
			if err != nil {
				return refusedFor(err, api.CodeNotFound, api.CodeNoMajority)
			}
			return s.output(cmd).write(rest, func(w io.Writer) { fmt.Fprintf(w, "%s is no part of the cluster any more.\n", args[0]) })
		}),
	}, &cobra.Command{
		Use:   "snapshot FILE",
		Short: "Write all that the coordinators know into a new file",
		Long:  "Writes migrations, service addresses, labels, policies, limits and drains into a file that is not there yet.",
		Args:  one("FILE"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			content, err := client.Snapshot(cmd.Context())
			if err == nil {
				err = writeNew(args[0], content, 0o600)
			}
			if err != nil {
				return err
			}
			return s.output(cmd).write(map[string]any{"file": args[0], "bytes": len(content)}, func(w io.Writer) {
				fmt.Fprintf(w, "Wrote %s (%s).\n", args[0], size(uint64(len(content))))
			})
		}),
	}, &cobra.Command{
		Use:   "restore FILE",
		Short: "Have the coordinators know what such a file holds, and nothing else",
		Long: `Replaces all that the coordinators know, as in a new cluster after the old one
was lost. Service addresses go back to the hosts that had them then, also
from under a process that has taken one along since. Migrations that were under
way then are left out, and a drain that ran then goes on; it is refused while a
migration is under way now.

An agent's socket takes no more than 1 MiB: use --server for larger files.`,
		Args: one("FILE"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			content, err := os.ReadFile(args[0])
			if err != nil {
				return err
			}
			r, err := client.RestoreSnapshot(cmd.Context(), content)
			if err != nil {
				return refusedFor(err, api.CodeInvalid, api.CodeUnsettled)
			}
			return s.output(cmd).write(r, func(w io.Writer) {
				fmt.Fprintf(w, "Restored. Migrations: %d, service addresses: %d.\n", r.Migrations, r.Addresses)
			})
		}),
	})
	return servers
}

func listServers(w io.Writer, all api.Servers) {
	var rows [][]string
	for _, server := range all.Servers {
		part := "none"
		switch {
		case server.Name == all.Leader:
			part = "leader"
		case server.Voter:
			part = "voter"
		}
		rows = append(rows, []string{server.Name, server.Address, server.Status, part})
	}
	table(w, []string{"SERVER", "ADDRESS", "STATUS", "PART"}, rows)
}

// writeNew writes a file that is not there yet, to its disk, or none.
func writeNew(path string, content []byte, mode os.FileMode) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = file.Write(content)
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
