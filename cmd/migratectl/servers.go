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
		Short: "List or remove coordinators; back up and restore the cluster state",
		Long: `Lists the coordinators. A majority of the voters must be alive.

A coordinator that starts with an empty data_dir joins automatically. To replace a dead
coordinator, remove it first, even if the replacement has the same name: the replacement
must not vote without the old one's Raft log.`,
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
		Use:   "rm HOST",
		Short: "Remove a coordinator from the cluster",
		Long: `Removes a live or dead coordinator from the cluster. To add it again, start it with
an empty data_dir.`,
		Args: one("HOST"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			rest, err := client.RemoveServer(cmd.Context(), args[0])
			if err != nil {
				return refusedFor(err, api.CodeNotFound, api.CodeNoMajority)
			}
			return s.output(cmd).write(rest, func(w io.Writer) { fmt.Fprintf(w, "Removed %s from the cluster.\n", args[0]) })
		}),
	}, &cobra.Command{
		Use:   "snapshot FILE",
		Short: "Save the cluster state to a file",
		Long:  "Saves migrations, service addresses, labels, policies, limits and drains to a file. The file must not exist.",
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
		Short: "Replace the cluster state with a snapshot",
		Long: `Replaces the entire cluster state with a snapshot, for example to rebuild a lost cluster.
The restore is refused while a migration is in progress.

Service addresses return to the hosts recorded in the snapshot, even if they have since
moved with a process. Migrations that were in progress in the snapshot are dropped, and
drains that were in progress resume.

The agent socket accepts at most 1 MiB; use --server for larger files.`,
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
