package main

import (
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newAddressAdd(s *settings) *cobra.Command {
	var host string
	cmd := &cobra.Command{
		Use:   "add ADDRESS/LENGTH --host HOST",
		Short: "Add a service address to a host",
		Long: `Adds a service address to a host. Give the prefix length of the host's subnet, or /32
or /128 for a routed address. An address that another machine answers for is refused.

The address is configured when the command returns. The command is safe to repeat; for
a routed address, that calls the address hook again.`,
		Example: `  migratectl address add 10.77.0.100/24 --host host-a
  migratectl address add 10.99.0.1/32 --host host-a`,
		Args: one("ADDRESS/LENGTH"),
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := netip.ParsePrefix(args[0])
			if err == nil {
				err = migrate.ValidateAddress(p)
			} else {
				err = fmt.Errorf("invalid address %q: include the prefix length, as in 10.77.0.100/24", args[0])
			}
			if err != nil {
				return &exitError{exitRefused, err}
			}
			client, _, err := s.client(cmd.Context())
			if err != nil {
				return err
			}
			defer client.Close()
			a, err := client.AddAddress(cmd.Context(), api.AddressRequest{Address: p.String(), Host: host})
			if err != nil {
				return refusedAddress(err)
			}
			warnIfUnrouted(cmd, client, a)
			return s.output(cmd).write(a, func(w io.Writer) { fmt.Fprintf(w, "%s is on %s.\n", a.Prefix.Addr(), a.Host) })
		},
	}
	cmd.Flags().StringVar(&host, "host", "", "`HOST` to add the address to")
	_ = cmd.MarkFlagRequired("host") // it is there
	return cmd
}

// warnIfUnrouted warns about a routed address that no hook covers. It is silent if the user may not list hooks.
func warnIfUnrouted(cmd *cobra.Command, client *api.Client, a migrate.Address) {
	if !a.Prefix.IsSingleIP() {
		return
	}
	hooks, err := client.Hooks(cmd.Context())
	if err == nil && !slices.ContainsFunc(hooks, func(h migrate.Hook) bool { return h.Covers(a.Prefix.Addr()) }) {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: no address hook covers the routed address %s, so no route was set up and it cannot migrate (see \"migratectl hook --help\")\n", a.Prefix)
	}
}
