package main

import (
	"cmp"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

func newHosts(s *settings) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "hosts [HOST]",
		Short: "List or remove hosts, or show one host's capabilities",
		Example: `  migratectl hosts
  migratectl hosts host-a
  migratectl hosts --json | jq -r '.hosts[] | select(.status == "alive") | .name'`,
		Args: cobra.MaximumNArgs(1),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			if len(args) == 1 {
				return s.showHost(cmd, client, args[0])
			}
			hosts, err := client.Hosts(cmd.Context())
			if err != nil {
				return err
			}
			return s.output(cmd).write(api.Hosts{Hosts: hosts}, func(w io.Writer) {
				var rows [][]string
				for _, h := range hosts {
					if h.Unschedulable {
						h.Status += ",drained"
					}
					rows = append(rows, []string{
						h.Name, h.Address, h.Status, h.Kernel, strconv.Itoa(h.CPUs), fmt.Sprintf("%.2f", h.Load1),
						size(h.MemoryBytes), size(h.FreeBytes), strconv.Itoa(h.Migrations), cmp.Or(h.Labels.String(), "-"),
					})
				}
				table(w, []string{"HOST", "ADDRESS", "STATUS", "KERNEL", "CPUS", "LOAD", "MEMORY", "FREE", "MIGRATIONS", "LABELS"}, rows)
			})
		}),
	}
	cmd.AddCommand(newHostsRemove(s))
	return cmd
}
