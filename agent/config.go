package agent

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// Config configures an agent.
type Config struct {
	// NoFastPath makes this host dump every process and restore every thread in the freeze, and commit through the Raft log.
	NoFastPath bool

	Host      string     // the host's permanent name
	Advertise netip.Addr // at which the agent listens, and other hosts reach it
	// A port of zero selects a free one.
	GRPCPort, PagePort, GossipPort uint16
	Join                           []string // host:port of other members' gossip
	Key                            []byte   // the gossip key, member.KeyBytes long

	Credentials *trust.Credentials // with the role agent and this host's name
	// Sockets are the paths of Unix sockets that proxy the coordinators' HTTP API with the
	// identity of Operator. Without one they use the agent's, which may only read.
	Sockets  []string
	Operator *trust.Credentials
	// Renew lists certificate files to renew through the coordinators. Missing files are skipped.
	Renew []string
	// SeedsFile, if set, keeps the coordinators' gossip addresses across restarts.
	SeedsFile string
	// StateDir holds the journal. It must not survive a reboot, like /run.
	StateDir string
	// Streams is the cgroup of the processes that keep relayed streams open while no agent runs. Empty means the agent's own.
	Streams string
	// HooksDir has the programs that hooks may name. Empty means none.
	HooksDir string

	// Validate does not require the engine, so that a configuration can be checked before the machine is probed.
	Source       Source
	Target       Target
	Capabilities migrate.Capabilities
	Addresses    Addresses
	Guests       Guests

	Timing  Timing
	Version string
	Logger  *slog.Logger
}

// Validate reports all missing and inconsistent settings.
func (c Config) Validate() error {
	var errs []error
	if c.Credentials == nil {
		errs = append(errs, errors.New("TLS credentials are required"))
	} else if want := (trust.Identity{Role: trust.RoleAgent, Name: c.Host}); c.Credentials.Self() != want {
		errs = append(errs, fmt.Errorf("the certificate is for %s, but the configuration is for %s", c.Credentials.Self(), want))
	}
	if c.Host == migrate.AnyHost {
		errs = append(errs, fmt.Errorf("the host name %s is reserved for automatic placement", c.Host))
	}
	if c.Operator != nil && c.Operator.Self().Role != trust.RoleOperator {
		errs = append(errs, fmt.Errorf("[operator] requires an operator certificate, but this one is for %s", c.Operator.Self()))
	}
	if !c.Advertise.IsValid() || c.Advertise.IsUnspecified() {
		errs = append(errs, errors.New("advertise must be an IP address at which other hosts can reach this host"))
	}
	if len(c.Join) == 0 {
		errs = append(errs, errors.New("join must list the gossip address of at least one coordinator"))
	}
	if len(c.Key) != member.KeyBytes {
		errs = append(errs, fmt.Errorf("the gossip key has %d bytes instead of %d", len(c.Key), member.KeyBytes))
	}
	if !filepath.IsAbs(c.StateDir) {
		errs = append(errs, fmt.Errorf("state_dir %q is not an absolute path", c.StateDir))
	}
	if c.HooksDir != "" && !filepath.IsAbs(c.HooksDir) {
		errs = append(errs, fmt.Errorf("hooks_dir %q is not an absolute path", c.HooksDir))
	}
	for _, s := range c.Sockets {
		if !filepath.IsAbs(s) {
			errs = append(errs, fmt.Errorf("socket %q is not an absolute path", s))
		}
	}
	return errors.Join(errs...)
}
