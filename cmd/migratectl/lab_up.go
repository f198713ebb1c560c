package main

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/lab"
)

func newLabUp(s *settings) *cobra.Command {
	o := lab.Options{Outlive: true}
	cmd := &cobra.Command{
		Use:   "up",
		Short: "Create a lab and start its daemons",
		Long: `Creates the hosts host-a, host-b, ... and client in namespaces on this machine,
issues certificates, and starts an agent on every host and a coordinator on the
first ones. The daemons are taken from this program's directory. The command
returns when all agents have joined. On failure it removes the lab.

Profiles:
  plain       One bridge. The hosts are 10.77.0.1, 10.77.0.2, ... and fd77::1,
              fd77::2, ...; the client is 10.77.0.250.
  production  Like plain, and each host has a stateful default-drop firewall
              (ports up to 32767 are open), strict rp_filter and 200 extra
              veth devices.
  cloud       Like production, with a subnet per host: 10.77.0.1, 10.77.1.2,
              10.77.2.3, ...; the client is 10.77.250.250. The host "router"
              connects them and drops packets with a foreign source address.`,
		Example: `  migratectl lab up
  migratectl lab up --hosts 5 --name big
  migratectl lab up --profile cloud`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.Progress = func(what string) { fmt.Fprintln(cmd.ErrOrStderr(), what) }
			l, err := lab.Up(cmd.Context(), o)
			if err != nil {
				return err
			}
			status := l.Status(cmd.Context())
			return s.output(cmd).write(status, func(w io.Writer) { explainLab(w, status) })
		},
	}
	flags := cmd.Flags()
	flags.IntVar(&o.Hosts, "hosts", 3, "number of hosts, 1 to 26, not counting the client")
	flags.StringVar(&o.Name, "name", "", "name of the lab (default random)")
	flags.StringVar(&o.Disk, "disk", "", "keep each host's /srv/local in this `DIRECTORY` instead of in memory; \"lab down\" deletes that data")
	flags.StringVar((*string)(&o.Profile), "profile", string(lab.ProfilePlain), "network environment: plain, production or cloud")
	flags.IntVar(&o.Coordinators, "coordinators", 0, "number of hosts that run a coordinator; must be odd (default 3, or 1 with fewer than 3 hosts)")
	flags.BoolVar(&o.NoDaemons, "bare", false, "hosts only, without daemons")
	flags.DurationVar(&o.Timeout, "timeout", time.Minute, "time allowed for the daemons to form a cluster")
	return cmd
}

func explainLab(w io.Writer, status lab.Status) {
	fmt.Fprintf(w, "Lab %s is up: ", status.ID)
	if status.Leader == "" {
		fmt.Fprint(w, "hosts without daemons.\n")
	} else {
		fmt.Fprintf(w, "%d hosts, the leader is %s.\n", len(status.Hosts), status.Leader)
	}
	first, second := status.Hosts[0].Name, "HOST"
	if len(status.Hosts) > 1 {
		second = status.Hosts[1].Name
	}
	fmt.Fprintf(w, `
  migratectl lab exec -d %s -- COMMAND     start a process and print its PID
  migratectl move PID --from %s --to %s
  migratectl lab exec client -- COMMAND        run a client
  migratectl lab down
`, first, first, second)
}
