package main

import (
	"fmt"
	"io"
	"net/netip"

	"github.com/spf13/cobra"
)

func newAddressRm(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "rm ADDRESS",
		Short: "Remove a service address",
		Long: `Removes a service address from its host. If the host is not responding, the address is
listed as leaving until the host confirms the removal.`,
		Example: `  migratectl address rm 10.77.0.100`,
		Args:    one("ADDRESS"),
		RunE: func(cmd *cobra.Command, args []string) error {
			address, err := netip.ParseAddr(args[0])
			if err != nil {
				return &exitError{exitRefused, fmt.Errorf("invalid address %q: expected an IP address without a prefix length", args[0])}
			}
			client, _, err := s.client(cmd.Context())
			if err != nil {
				return err
			}
			defer client.Close()
			a, err := client.RemoveAddress(cmd.Context(), address.String())
			if err != nil {
				return refusedAddress(err)
			}
			return s.output(cmd).write(a, func(w io.Writer) {
				if a.Leaving {
					fmt.Fprintf(w, "%s will be removed from %s when its agent responds.\n", address, a.Host)
					return
				}
				fmt.Fprintf(w, "Removed %s from %s.\n", address, a.Host)
			})
		},
	}
}
