package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/agent"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cmd/internal/release"
	"github.com/pagurus-project/pagurus/cmd/internal/serve"
	"github.com/pagurus-project/pagurus/internal/manual"
	"github.com/pagurus-project/pagurus/internal/systemd"
)

// shutdownPatience is how long a shutdown may take, of which most would be
// resuming processes whose memory is being copied.
const shutdownPatience = 30 * time.Second

func main() {
	debug.SetMaxThreads(1 << 22) // one for each process that moves: beyond 10,000 the runtime would end us
	if helper := agent.Helper(os.Args); helper != nil {
		if err := helper(); err != nil {
			fmt.Fprintln(os.Stderr, "migrate-agent:", err)
			os.Exit(serve.ExitFailed)
		}
		return
	}
	os.Exit(run(serve.Signals(), os.Args[1:], os.Stdout, os.Stderr))
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	return serve.Run(ctx, newCommand(stderr), args, stdout, stderr)
}

func newCommand(stderr io.Writer) *cobra.Command {
	var (
		path, profile string
		alone         bool
	)
	command := &cobra.Command{
		Use:   "migrate-agent --config FILE | --probe",
		Short: "Migrate processes to and from this host",
		Long: `migrate-agent runs as root on every host that sends or receives processes. It executes
the coordinators' commands, sends process memory directly to the destination agent, and
exposes the coordinator API on local Unix sockets. It is safe to restart: migrated
processes keep running, and interrupted migrations are recovered from its journal.

The configuration is a TOML file:

` + configHelp,
		Example: "  migrate-agent --config /etc/pagurus/agent.toml",
		Args:    cobra.NoArgs,
		Version: version(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if alone {
				return probe(cmd.Context(), agent.Probe)
			}
			if profile != "" {
				stop, err := serveProfiles(profile)
				if err != nil {
					return err
				}
				defer func() { _ = stop() }() // the next start replaces a leftover socket
			}
			return runDaemon(cmd.Context(), path, stderr)
		},
	}
	command.Flags().StringVar(&path, "config", "", "path to the TOML configuration file")
	command.Flags().BoolVar(&alone, "probe", false, "check this machine's requirements and exit (code 2 if any are missing)")
	command.Flags().StringVar(&profile, "profile", "", "serve CPU profiles and execution traces on this Unix `socket`, for root only")
	command.MarkFlagsOneRequired("config", "probe")
	command.MarkFlagsMutuallyExclusive("config", "probe")
	command.AddCommand(newSelfCheck(), newRandomizePIDs(), manual.Command(8))
	return command
}

// probe looks at the machine and ends.
func probe(ctx context.Context, look func(context.Context) error) error {
	err := look(ctx)
	if err == nil {
		return nil
	}
	return fmt.Errorf("this machine does not support migration: %s", strings.ReplaceAll(err.Error(), "\n", "; "))
}

// runDaemon is the life of an agent, from boot to shutdown.
func runDaemon(ctx context.Context, path string, stderr io.Writer) error {
	notifier := systemd.TakeNotifier() // before any process is forked

	// Whatever is wrong with the configuration, certificates and the gossip
	// key included, is told before anything is opened.
	settings, err := load(path)
	if err != nil {
		return err
	}
	config, err := settings.agent(stderr)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}

	status := newReadiness(notifier, settings, config.Logger)
	defer status.withdraw()

	// The engines look at the machine once; a kernel that lacks something is
	// told here, and not at the first migration.
	status.starting("creating its cgroup")
	groups, releaseCgroup, err := settings.acquireCgroup(ctx, config.Logger)
	if err != nil {
		return serve.Failure{Err: err}
	}
	defer releaseCgroup()
	status.starting("probing the kernel")
	engines, err := agent.NewEnginesFor(ctx, groups, config)
	if err != nil {
		return serve.Failure{Err: fmt.Errorf("this machine does not support migration: %w", err)}
	}
	defer engines.Close()
	engines.Admit(settings.Users)
	if err := engines.Keep(settings.DataDir); err != nil {
		config.Logger.Warn("failed to clean up files from a previous boot", logline.KeyError, err)
	}
	if err := config.Credentials.KeepRevocations(filepath.Join(settings.DataDir, "revoked-hosts")); err != nil {
		// Frozen processes may be waiting for this agent, and the coordinators have the list.
		config.Logger.Error("failed to load revocations", logline.KeyError, err)
	}
	config.Source, config.Target = engines.Source(), engines.Target()
	config.Capabilities = engines.Capabilities()
	config.Capabilities.Users = settings.Users
	config.Addresses, config.Guests = agent.HostAddresses(), agent.HostGuests()
	config.Streams = filepath.Join(groups, "streams")

	// In this order: the journal, ports, gossip, what the journal has, pages
	// and orders from others, sockets for local users.
	status.starting("recovering migrations and opening its ports")
	a, err := agent.Start(config)
	if err != nil {
		return serve.Failure{Err: err}
	}
	status.ready()
	config.Logger.Info("up", "version", config.Version, "gossip", a.GossipAddress(), "groups", groups)
	if why := engines.Slow(); why != nil {
		config.Logger.Warn("missing kernel features: downtime may be longer, or relative timeouts may restart", "why", why)
	}

	<-ctx.Done()
	status.withdraw()
	config.Logger.Info("shutting down")

	// Politely: migrations that may be given up are, the coordinators hear of
	// it, a word to the others.
	ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownPatience)
	defer cancel()
	if err := a.Shutdown(ending); err != nil {
		return serve.Failure{Err: err}
	}
	return nil
}

func version() string { return release.Version() }
