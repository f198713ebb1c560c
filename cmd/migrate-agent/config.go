package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"path/filepath"

	"github.com/pagurus-project/pagurus/agent"
	"github.com/pagurus-project/pagurus/cmd/internal/serve"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/trust"
)

// configHelp explains the file to a reader of --help.
const configHelp = `  host = "host-a"                   # permanent name; must match the certificate
  advertise = "10.77.0.1"           # IP address that other hosts connect to
  join = ["10.77.0.1:7410"]         # gossip addresses of one or more coordinators
  gossip_key_file = "gossip.key"    # 32 bytes in base64, identical on all hosts
  sockets = ["/run/pagurus/agent.sock"]  # local access to the coordinator API;
                                    # migratectl uses this path by default
  state_dir = "/run/pagurus"        # journal; must be cleared on reboot
  data_dir = "/var/lib/pagurus-agent"  # records temporary files for cleanup after a
                                    # crash; must be persistent and root-only. If it is
                                    # full, incoming migrations that create files fail
  cgroup = ""                       # parent cgroup v2 directory for migrated
                                    # processes; default: the systemd scope pagurus.scope,
                                    # or pagurus under the root without systemd
  users = []                        # accept only processes of these UIDs (empty: all);
                                    # a list without 0 keeps other hosts from gaining
                                    # root on this one (SECURITY.md)
  hooks_dir = "/etc/pagurus/hooks"  # programs that hooks may run as root;
                                    # "" disables hook programs
  renew = []                        # certificate files from "migratectl init" or "join"
                                    # to renew automatically; missing files are skipped
  no_fast_path = false              # true: dump processes in full, restore their threads
                                    # and commit through the Raft log, all in the freeze
  log_level = "info"                # debug, info, warn or error
  gossip_port = 7420                # default ports
  grpc_port = 7421
  page_port = 7422

  [tls]                             # pagurus://agent/host-a
  ca = "ca.pem"
  cert = "agent.pem"
  key = "agent.key"

  [operator]                        # optional: identity for clients of the sockets,
  cert = "operator.pem"             # which are otherwise read-only. Anyone with root
  key = "operator.key"              # on this host gains this certificate's permissions
`

// settings are what the configuration file says.
type settings struct {
	Host          string      `toml:"host"`
	Advertise     netip.Addr  `toml:"advertise"`
	GossipPort    uint16      `toml:"gossip_port"`
	GRPCPort      uint16      `toml:"grpc_port"`
	PagePort      uint16      `toml:"page_port"`
	Join          []string    `toml:"join"`
	GossipKeyFile string      `toml:"gossip_key_file"`
	Sockets       []string    `toml:"sockets"`
	StateDir      string      `toml:"state_dir"`
	DataDir       string      `toml:"data_dir"`
	Cgroup        string      `toml:"cgroup"`
	HooksDir      string      `toml:"hooks_dir"`
	Users         []uint32    `toml:"users"`
	Renew         []string    `toml:"renew"`
	NoFastPath    bool        `toml:"no_fast_path"`
	LogLevel      slog.Level  `toml:"log_level"`
	TLS           trust.Files `toml:"tls"`
	Operator      trust.Files `toml:"operator"`
}

// load reads the file, and fills in the defaults.
func load(path string) (settings, error) {
	s := settings{
		GossipPort: 7420, GRPCPort: 7421, PagePort: 7422,
		Sockets: []string{"/run/pagurus/agent.sock"}, StateDir: "/run/pagurus", HooksDir: "/etc/pagurus/hooks",
		DataDir: "/var/lib/pagurus-agent", // not the coordinator's, whose user could have root remove anything
	}
	return serve.Load(path, s)
}

// agent turns settings into what package agent needs, engines aside, and reads
// the files that they name.
func (s settings) agent(stderr io.Writer) (agent.Config, error) {
	c := agent.Config{
		Host: s.Host, Advertise: s.Advertise, GRPCPort: s.GRPCPort, PagePort: s.PagePort, GossipPort: s.GossipPort,
		Join: s.Join, Sockets: s.Sockets, StateDir: s.StateDir, HooksDir: s.HooksDir, Version: version(), NoFastPath: s.NoFastPath,
		Logger: slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: s.LogLevel})),
	}
	if c.Renew = s.Renew; len(s.Renew) > 0 { // an enrolled host, whose join list nobody maintains
		c.SeedsFile = filepath.Join(s.DataDir, "coordinators")
	}
	var keyErr, tlsErr error
	c.Key, keyErr = trust.LoadGossipKey(s.GossipKeyFile)
	c.Credentials, tlsErr = trust.Load(s.TLS)
	if tlsErr != nil {
		tlsErr = fmt.Errorf("tls: %w", tlsErr)
	}
	var operatorErr, dataErr error
	if s.Operator != (trust.Files{}) {
		s.Operator.CA = cmp.Or(s.Operator.CA, s.TLS.CA)
		if c.Operator, operatorErr = trust.Load(s.Operator); operatorErr != nil {
			operatorErr = fmt.Errorf("operator: %w", operatorErr)
		}
	}
	if !filepath.IsAbs(s.DataDir) {
		dataErr = fmt.Errorf("data_dir %q is not an absolute path", s.DataDir)
	}
	if err := errors.Join(keyErr, tlsErr, operatorErr, dataErr); err != nil {
		return c, err
	}
	return c, c.Validate()
}

// groups is the directory below which arrived processes get their groups.
func (s settings) groups() (string, error) {
	if s.Cgroup != "" {
		return s.Cgroup, nil
	}
	mount, err := freezer.Mount()
	if err != nil {
		return "", err
	}
	return filepath.Join(mount, "pagurus"), nil
}
