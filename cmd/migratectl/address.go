package main

import (
	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

func newAddress(s *settings) *cobra.Command {
	address := &cobra.Command{
		Use:   "address",
		Short: "Manage service addresses",
		Long: `A service address is an IP address that migrates with a process, so that clients keep
their connections and the old host can be switched off. It migrates when the process
has a socket bound to it, or when "migratectl move --with-address" names it.

An address in the hosts' subnet, such as 10.77.0.100/24, is announced with ARP or NDP.
A /32 or /128 address is routed: an address hook moves its route or cloud IP (see
"migratectl hook --help").

Addresses survive an agent restart. After a reboot they are restored once a coordinator
confirms their owner; see "migratectl address wait --help".`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	address.AddCommand(newAddressAdd(s), newAddressLs(s), newAddressRm(s), newAddressWait(s))
	return address
}

// refusedAddress gives the coordinator's word that an address cannot be added or
// removed the exit code of a refusal: nothing was touched.
func refusedAddress(err error) error {
	return refusedFor(err, api.CodeAddressTaken, api.CodeAddressUnfit, api.CodeAddressHeld, api.CodeNotFound, api.CodeInvalid, api.CodeUnreachable)
}
