package main

import (
	"encoding/json"
	"io"
	"net/netip"

	"github.com/BurntSushi/toml"
	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/doctor"
)

func newSelfCheck() *cobra.Command {
	return &cobra.Command{
		Use:    "self-check FILE",
		Short:  `Check a configuration for "migratectl doctor"`,
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return json.NewEncoder(cmd.OutOrStdout()).Encode(selfCheck(args[0]))
		},
	}
}

// selfCheck does what runDaemon does before it opens anything.
func selfCheck(path string) doctor.Daemon {
	d := doctor.Daemon{Version: version()}
	s, err := load(path)
	if err == nil {
		text, _ := toml.Marshal(s) // it has been read from that
		d.Settings, d.Join, d.Directories = string(text), s.Join, []string{s.DataDir}
		d.Certificates, d.Socket = []string{s.TLS.CA, s.TLS.Cert}, s.HTTPSocket
		d.Ports = []doctor.Port{
			{Setting: "gossip_port", Address: netip.AddrPortFrom(s.Advertise, s.GossipPort), UDP: true},
			{Setting: "raft_port", Address: netip.AddrPortFrom(s.Advertise, s.RaftPort)},
			{Setting: "grpc_port", Address: netip.AddrPortFrom(s.Advertise, s.GRPCPort)},
			{Setting: "http_port", Address: netip.AddrPortFrom(s.Advertise, s.HTTPPort)},
			{Setting: "token_port", Address: netip.AddrPortFrom(s.Advertise, s.TokenPort)},
		}
		_, err = s.coordinator(io.Discard)
	}
	if err != nil {
		d.Checks = append(d.Checks, doctor.Rejected("migrate-coordinator", path, err))
	}
	return d
}
