package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cmd/internal/release"
	"github.com/pagurus-project/pagurus/cmd/internal/serve"
	"github.com/pagurus-project/pagurus/coordinator"
	"github.com/pagurus-project/pagurus/internal/manual"
)

// shutdownPatience is how long a shutdown may take, of which most would be
// handing over leadership to a server that does not answer.
const shutdownPatience = 10 * time.Second

func main() {
	unix.Umask(0o077) // also for what libraries write
	os.Exit(run(serve.Signals(), os.Args[1:], os.Stdout, os.Stderr))
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	return serve.Run(ctx, newCommand(stderr), args, stdout, stderr)
}

func newCommand(stderr io.Writer) *cobra.Command {
	var path string
	command := &cobra.Command{
		Use:   "migrate-coordinator --config FILE",
		Short: "Schedule, commit and record a cluster's migrations",
		Long: `migrate-coordinator is the control plane of a Pagurus cluster. One or three coordinators
replicate the state of all migrations with Raft and direct the agents. Operators connect
over HTTP and agents over gRPC; any coordinator forwards requests to the leader. It needs
no privileges.

The configuration is a TOML file:

` + configHelp,
		Example: "  migrate-coordinator --config /etc/pagurus/coordinator.toml",
		Args:    cobra.NoArgs,
		Version: version(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runDaemon(cmd.Context(), path, stderr)
		},
	}
	command.Flags().StringVar(&path, "config", "", "path to the TOML configuration file")
	_ = command.MarkFlagRequired("config") // fails only for a flag that does not exist
	command.AddCommand(newSelfCheck(), manual.Command(8))
	return command
}

// runDaemon is the life of a coordinator, from boot to shutdown.
func runDaemon(ctx context.Context, path string, stderr io.Writer) error {
	// Whatever is wrong with the configuration, certificates and the gossip
	// key included, is told before anything is opened.
	settings, err := load(path)
	if err != nil {
		return err
	}
	config, err := settings.coordinator(stderr)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}

	// In this order: ports, gossip, the store and raft on it, the scheduler,
	// gRPC for agents, HTTP for everybody. It answers from then on; a cluster
	// is formed, and a leader elected, in the background.
	server, err := coordinator.Start(config)
	if err != nil {
		return serve.Failure{Err: err}
	}
	config.Logger.Info("serving", "version", config.Version,
		"http", server.HTTPAddress(), "gossip", server.GossipAddress(), "expect", config.Expect)

	select {
	case <-ctx.Done():
		config.Logger.Info("shutting down")
	case err = <-server.Failed():
		config.Logger.Error("exiting after a fatal error", logline.KeyError, err)
	}

	// Politely: no more requests, leadership handed over, a word to the others.
	// Migrations go on under the next leader.
	ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownPatience)
	defer cancel()
	if err := errors.Join(err, server.Shutdown(ending)); err != nil {
		return serve.Failure{Err: err}
	}
	return nil
}

func version() string { return release.Version() }
