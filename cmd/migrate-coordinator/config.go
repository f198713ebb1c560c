package main

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"

	"github.com/pagurus-project/pagurus/cmd/internal/serve"
	"github.com/pagurus-project/pagurus/coordinator"
	"github.com/pagurus-project/pagurus/trust"
)

// configHelp explains the file to a reader of --help.
const configHelp = `  name = "host-a"                   # permanent name; must match the certificate
  advertise = "10.77.0.1"           # IP address that other hosts connect to
  expect = 3                        # servers in a new cluster (1 or 3), identical
                                    # on all; omit to join an existing cluster
  join = ["10.77.0.2:7410"]         # gossip addresses of one or more other servers
  data_dir = "/var/lib/pagurus-coordinator"  # Raft log and snapshots
  gossip_key_file = "gossip.key"    # 32 bytes in base64, identical on all hosts
  http_socket = "coordinator.sock"  # optional: Unix socket for local API access
  token_port = 7414                 # optional: port for bearer tokens and joining
  ca_key_file = ""                  # optional: CA key, to enroll hosts and renew
                                    # their certificates (SECURITY.md)
  log_level = "info"                # debug, info, warn or error
  gossip_port = 7410                # default ports
  raft_port = 7411
  grpc_port = 7412
  http_port = 7413

  [tls]                             # pagurus://coordinator/host-a
  ca = "ca.pem"
  cert = "coordinator.pem"
  key = "coordinator.key"
`

// settings are what the configuration file says.
type settings struct {
	Name          string      `toml:"name"`
	Advertise     netip.Addr  `toml:"advertise"`
	GossipPort    uint16      `toml:"gossip_port"`
	RaftPort      uint16      `toml:"raft_port"`
	GRPCPort      uint16      `toml:"grpc_port"`
	HTTPPort      uint16      `toml:"http_port"`
	Expect        int         `toml:"expect"`
	Join          []string    `toml:"join"`
	DataDir       string      `toml:"data_dir"`
	GossipKeyFile string      `toml:"gossip_key_file"`
	HTTPSocket    string      `toml:"http_socket"`
	TokenPort     uint16      `toml:"token_port"`
	CAKeyFile     string      `toml:"ca_key_file"`
	LogLevel      slog.Level  `toml:"log_level"`
	TLS           trust.Files `toml:"tls"`
}

// load reads the file, and fills in the defaults.
func load(path string) (settings, error) {
	s := settings{GossipPort: 7410, RaftPort: 7411, GRPCPort: 7412, HTTPPort: 7413}
	return serve.Load(path, s)
}

// coordinator turns settings into what package coordinator needs, and reads
// the files that they name. It reports everything that is wrong.
func (s settings) coordinator(stderr io.Writer) (coordinator.Config, error) {
	c := coordinator.Config{
		Name: s.Name, Advertise: s.Advertise,
		GossipPort: s.GossipPort, RaftPort: s.RaftPort, GRPCPort: s.GRPCPort, HTTPPort: s.HTTPPort,
		Expect: s.Expect, Join: s.Join, DataDir: s.DataDir, HTTPSocket: s.HTTPSocket, TokenPort: s.TokenPort, Version: version(),
		Logger: slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: s.LogLevel})),
	}
	var keyErr, tlsErr error
	c.Key, keyErr = trust.LoadGossipKey(s.GossipKeyFile)
	c.Credentials, tlsErr = trust.Load(s.TLS)
	if tlsErr != nil {
		tlsErr = fmt.Errorf("tls: %w", tlsErr)
	}
	var caErr error
	if s.CAKeyFile != "" {
		if c.Authority, caErr = trust.LoadAuthority(s.TLS.CA, s.CAKeyFile); caErr != nil {
			caErr = fmt.Errorf("ca_key_file: %w", caErr)
		}
	}
	if err := errors.Join(keyErr, tlsErr, caErr); err != nil {
		return c, err
	}
	return c, c.Validate()
}
