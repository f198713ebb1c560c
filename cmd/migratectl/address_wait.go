package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/cmd/internal/localagent"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

func newAddressWait(s *settings) *cobra.Command {
	var timeout time.Duration
	var unit string
	cmd := &cobra.Command{
		Use:   "wait ADDRESS",
		Short: "Wait until this host has a service address",
		Long: `Waits until a service address is configured on this host, and prints why it is missing.
After a reboot, the agent configures no address until a coordinator confirms its owner.

The exit code is 0 if any interface has the address, even as the host's own address: that
needs no agent or coordinator. For a missing address, it is 2 if the address belongs to
another host or is not a service address, and 1 after the timeout.

As a systemd service's ExecCondition, the command therefore starts the service only on the
host that has the address. With --unit, the wait continues in the background after the
timeout, and then starts that service.`,
		Example: `  migratectl address wait 10.77.0.100
  migratectl address wait 10.77.0.100 --unit redis-server.service`,
		Args: one("ADDRESS"),
		RunE: func(cmd *cobra.Command, args []string) error {
			address, err := parseAddress(args[0])
			switch {
			case err != nil || address.Zone() != "":
				return fmt.Errorf("%q is not an IP address (example: 10.0.0.100)", args[0])
			case s.lab != "" || s.server != "":
				return errors.New("address wait checks the machine that it runs on: omit --server and --lab")
			case timeout < 0:
				return errors.New("--timeout must not be negative")
			case unit != "" && !systemd.Booted():
				return errors.New("--unit requires a host that runs systemd")
			}
			w := addressWaiter{address: address.Unmap(), socket: lab.AgentSocket, progress: cmd.ErrOrStderr()}
			err = w.wait(cmd.Context(), timeout)
			if unit != "" {
				err = w.startLater(cmd.Context(), strings.TrimPrefix(migrate.UnitName(unit), migrate.UnitPrefix), timeout, err)
			}
			if err != nil {
				return err
			}
			return s.output(cmd).write(map[string]any{"address": w.address}, func(out io.Writer) { fmt.Fprintf(out, "%v is on this host.\n", w.address) })
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", time.Minute, "how long to wait; 0 for no limit")
	addName(cmd, "unit", "`NAME` of a systemd service to start if the address arrives after the timeout", func(name string) { unit = name })
	return cmd
}

var errAddressTimeout = errors.New("timed out")

// An addressWaiter waits for an address to appear on a local interface. It asks the cluster only why the address
// is missing, so a coordinator's answer can end the wait but never make it succeed.
type addressWaiter struct {
	address  netip.Addr
	socket   string // of the agent
	progress io.Writer
}

func (w addressWaiter) wait(ctx context.Context, timeout time.Duration) error {
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, timeout, errAddressTimeout)
		defer cancel()
	}
	for last := ""; ; {
		if here, err := w.present(); here || err != nil {
			return err
		}
		if ctx.Err() != nil {
			return fmt.Errorf("waiting for %v: %w: %s", w.address, context.Cause(ctx), cmp.Or(last, "it is not on this host"))
		}
		reason, err := w.reason(ctx)
		if err != nil {
			return &exitError{exitRefused, err}
		}
		if reason != last && ctx.Err() == nil {
			last = reason
			fmt.Fprintf(w.progress, "Waiting for %v: %s.\n", w.address, reason)
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

func (w addressWaiter) present() (bool, error) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return false, fmt.Errorf("listing this host's addresses: %w", err)
	}
	return slices.ContainsFunc(all, func(a net.Addr) bool {
		p, err := netip.ParsePrefix(a.String())
		return err == nil && p.Addr() == w.address
	}), nil
}

// reason says why the address is missing. Its error means that the cluster will not put the address here.
func (w addressWaiter) reason(ctx context.Context) (string, error) {
	agent, all, failed := w.ask(ctx)
	at := slices.IndexFunc(all, func(a migrate.Address) bool { return a.Prefix.Addr() == w.address && !a.Leaving })
	switch {
	case failed != nil:
		return "no coordinator has confirmed its owner: " + oneLine(failed.Error()), nil
	case at < 0:
		return "", fmt.Errorf("%v is not a service address; see \"migratectl address ls\"", w.address)
	case agent.Host == "": // an older agent
		return "it belongs to " + all[at].Host, nil
	case all[at].Host != agent.Host:
		return "", fmt.Errorf("%v belongs to %s, not to this host", w.address, all[at].Host)
	}
	return "it belongs to this host, and the agent has not configured it yet", nil
}

func (w addressWaiter) ask(ctx context.Context) (localagent.Status, []migrate.Address, error) {
	ctx, cancel := context.WithTimeout(ctx, api.DefaultPatience)
	defer cancel()
	agent, err := localagent.Query(ctx, w.socket)
	if err != nil {
		return agent, nil, err
	}
	if agent.State != localagent.Ready {
		return agent, nil, errors.New(agent.String())
	}
	client, err := api.NewClient(api.Config{Socket: w.socket, Patience: time.Nanosecond})
	if err != nil {
		return agent, nil, err
	}
	defer client.Close()
	all, err := client.Addresses(ctx)
	return agent, all, err
}

// startLater takes the result of a wait for a unit. A wait that timed out continues without a limit in a transient
// service, so that the boot can finish. A wait without a limit starts the unit.
func (w addressWaiter) startLater(ctx context.Context, unit string, timeout time.Duration, waited error) error {
	if waited == nil && timeout == 0 {
		_, err := systemd.Run(ctx, "systemctl", "start", "--no-block", "--", unit)
		return err
	}
	if !errors.Is(waited, errAddressTimeout) {
		return waited
	}
	waiter := "pagurus-wait-" + strings.ReplaceAll(unit, "@", "-")
	self, err := os.Executable()
	var state map[string]string
	if err == nil {
		state, err = systemd.Show(ctx, waiter, "ActiveState")
	}
	if err == nil && state["ActiveState"] != "active" {
		_, err = systemd.Run(ctx, "systemd-run", "--no-block", "--collect", "--unit="+waiter, fmt.Sprintf("--description=Wait for %v, then start %s", w.address, unit),
			"--", self, "address", "wait", w.address.String(), "--timeout=0", "--unit="+unit)
	}
	if err != nil {
		return fmt.Errorf("%w; %s will not start by itself: %w", waited, unit, err)
	}
	return &hintError{waited, fmt.Sprintf("%s keeps waiting, and starts %s if the address arrives", waiter, unit)}
}
