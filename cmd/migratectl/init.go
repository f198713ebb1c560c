package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/cmd/internal/setup"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/doctor/examine"
)

func newInit(s *settings) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Create a cluster on this host",
		Long: `Creates a certificate authority (CA), the configuration and operator credentials in
/etc/pagurus, starts a coordinator and an agent, and prints the command that adds
another host. Run it as root.

The daemons run under systemd if their units are installed, and otherwise in the
background. Repeating the command keeps all keys and settings, starts any stopped daemon
and prints a new token. It refuses (exit code 2) a host that belongs to another cluster.

The CA key stays on this host, to enroll hosts and renew certificates. To keep it
offline instead, see "migratectl tls".`,
		Example: "  sudo migratectl init\n  sudo migratectl init --name web-1 --advertise 192.0.2.1",
		Args:    cobra.NoArgs,
	}
	options := s.setupFlags(cmd, "the default route")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		o, err := options()
		if err != nil {
			return err
		}
		host, err := setup.Init(cmd.Context(), o)
		if err != nil {
			return refusedSetup(err)
		}
		client, err := api.NewClient(api.Config{Socket: setup.AgentSocket, Patience: s.timeoutOr(localPatience)})
		if err != nil {
			return err
		}
		defer client.Close()
		token, err := client.CreateJoinToken(cmd.Context(), api.JoinTokenRequest{})
		if err != nil {
			return fmt.Errorf("%s is ready, but creating a join token failed: %w", host.Name, err)
		}
		return s.output(cmd).write(map[string]any{"host": host, "join": token}, func(w io.Writer) {
			fmt.Fprintf(w, "%s is ready at %s.\n\n", host.Name, host.Address)
			if commands := examine.DefaultFirewallCommands(true); commands != "" {
				fmt.Fprintf(w, "This host has a firewall. If the cluster's ports are not open yet, run:\n\n  %s\n\n", commands)
			}
			fmt.Fprintf(w, "%s\n\n  %s\n\n", joinInstruction(token), joinCommand(token))
			fmt.Fprintln(w, `For each further host, get a new command from "migratectl join-token".`)
		})
	}
	return cmd
}

// setupFlags adds the flags of init and join, and returns a function that validates them.
func (s *settings) setupFlags(cmd *cobra.Command, route string) func() (setup.Options, error) {
	var o setup.Options
	var addresses addrList
	cmd.Flags().StringVar(&o.Name, "name", "", "permanent `NAME` of this host (default: its host name)")
	cmd.Flags().Var(&addresses, "advertise", "IP `ADDRESS` that other hosts connect to (default: the one on "+route+")")
	cmd.Flags().DurationVar(&o.Timeout, "timeout", 5*time.Minute, "how long to wait for the daemons")
	return func() (setup.Options, error) {
		switch {
		case s.lab != "" || s.server != "":
			return o, fmt.Errorf("%s sets up the machine that it runs on: omit --server and --lab", cmd.Name())
		case o.Timeout <= 0:
			return o, errors.New("--timeout must be greater than 0")
		case len(addresses) > 1:
			return o, errors.New("--advertise takes one address")
		}
		o.Address, o.RetryFor, o.Progress = cmp.Or(addresses...), s.patience, cmd.ErrOrStderr()
		return o, nil
	}
}

func refusedSetup(err error) error {
	if errors.Is(err, join.ErrRefused) {
		return &exitError{exitRefused, err}
	}
	return err
}
