package main

import (
	"context"
	"encoding/json"
	"io"
	"net/netip"

	"github.com/BurntSushi/toml"
	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/agent"
	"github.com/pagurus-project/pagurus/doctor"
)

func newSelfCheck() *cobra.Command {
	return &cobra.Command{
		Use:    "self-check FILE",
		Short:  `Check a configuration and the kernel for "migratectl doctor"`,
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return json.NewEncoder(cmd.OutOrStdout()).Encode(selfCheck(cmd.Context(), args[0]))
		},
	}
}

// selfCheck does what runDaemon does before it opens anything.
func selfCheck(ctx context.Context, path string) doctor.Daemon {
	d := doctor.Daemon{Version: version(), Checks: agent.Examine(ctx)}
	s, err := load(path)
	if err == nil {
		text, _ := toml.Marshal(s) // it has been read from that
		d.Settings, d.Join, d.Directories = string(text), s.Join, []string{s.StateDir, s.DataDir}
		d.Certificates = []string{s.TLS.CA, s.TLS.Cert, s.Operator.CA, s.Operator.Cert}
		d.Ports = []doctor.Port{
			{Setting: "gossip_port", Address: netip.AddrPortFrom(s.Advertise, s.GossipPort), UDP: true},
			{Setting: "grpc_port", Address: netip.AddrPortFrom(s.Advertise, s.GRPCPort)},
			{Setting: "page_port", Address: netip.AddrPortFrom(s.Advertise, s.PagePort)},
		}
		_, err = s.agent(io.Discard)
	}
	if err != nil {
		d.Checks = append(d.Checks, doctor.Rejected("migrate-agent", path, err))
	}
	return d
}
