package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cmd/internal/manual"
	"github.com/pagurus-project/pagurus/cmd/internal/release"
	"github.com/pagurus-project/pagurus/coordinator"
)

// Exit codes. Supervisors rely on them.
const (
	exitDone   = 0
	exitFailed = 1
	exitConfig = 2 // wrong usage or configuration
)

// shutdownPatience is how long a shutdown may take, of which most would be
// handing over leadership to a server that does not answer.
const shutdownPatience = 10 * time.Second

func main() {
	unix.Umask(0o077) // also for what libraries write
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	// A second signal ends a shutdown that takes too long.
	context.AfterFunc(ctx, stop)
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	command := newCommand(stderr)
	command.SetArgs(args)
	command.SetOut(stdout)
	command.SetErr(stderr)
	err := command.ExecuteContext(ctx)
	if err == nil {
		return exitDone
	}
	fmt.Fprintln(stderr, "migrate-coordinator:", err)
	if _, ok := errors.AsType[failure](err); ok {
		return exitFailed
	}
	return exitConfig
}

// A failure is an error that another start may not have.
type failure struct{ error }

func (f failure) Unwrap() error { return f.error }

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
		Example:       "  migrate-coordinator --config /etc/pagurus/coordinator.toml",
		Args:          cobra.NoArgs,
		Version:       version(),
		SilenceUsage:  true,
		SilenceErrors: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return serve(cmd.Context(), path, stderr)
		},
	}
	command.SetVersionTemplate("migrate-coordinator {{.Version}}\n")
	command.Flags().StringVar(&path, "config", "", "path to the TOML configuration file")
	_ = command.MarkFlagRequired("config") // fails only for a flag that does not exist
	command.AddCommand(newSelfCheck(), manual.Command(8))
	command.CompletionOptions.HiddenDefaultCmd = true
	return command
}

// serve is the life of a coordinator, from boot to shutdown.
func serve(ctx context.Context, path string, stderr io.Writer) error {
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
		return failure{err}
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
		return failure{err}
	}
	return nil
}

func version() string { return release.Version() }
