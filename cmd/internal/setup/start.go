package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/cmd/internal/localagent"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/trust"
)

// preflight checks that the daemons to be configured can run, before a token is used or a file is written.
func (r *run) preflight(ctx context.Context, granted trust.Role) error {
	for _, d := range daemonsOf(granted) {
		if exists(d.config()) || d.running() {
			continue
		}
		program, err := d.executable()
		if err != nil {
			return err
		}
		for _, port := range d.ports {
			l, err := net.Listen("tcp", netip.AddrPortFrom(r.Address, port).String())
			if errors.Is(err, unix.EADDRNOTAVAIL) {
				return refuse("%s is not an address of this host; pass one from \"ip address\" to --advertise", r.Address)
			} else if err != nil {
				return refuse("%s needs port %d: %w; stop the process that \"ss -lntp\" shows there", d.program(), port, err)
			}
			l.Close()
		}
		if d.role == trust.RoleAgent {
			if err := command(ctx, program, "--probe"); err != nil {
				return refuse("%w", err)
			}
		}
	}
	return nil
}

// start starts the configured daemons and waits until the cluster can use them.
func (r *run) start(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, r.options.Timeout, fmt.Errorf("timed out after %v (see --timeout)", r.options.Timeout))
	defer cancel()
	client, err := api.NewClient(api.Config{Socket: AgentSocket, Patience: time.Nanosecond})
	if err != nil {
		return err
	}
	defer client.Close()
	if exists(coordinator.config()) {
		as, err := prepareCoordinator(ctx)
		if err == nil {
			err = r.startDaemon(ctx, coordinator, as)
		}
		if err != nil {
			return err
		}
	}
	if err := r.startDaemon(ctx, agent, nil); err != nil {
		return err
	}
	var id api.Identity
	err = poll(ctx, func() (err error) {
		id, err = client.Identity(ctx)
		return err
	})
	if err == nil && id.Role == trust.RoleAgent && !lacksOperator() {
		r.say("Restarting migrate-agent to load the operator certificate.")
		if err := agent.stop(ctx); err != nil {
			return err
		}
		if err := r.startDaemon(ctx, agent, nil); err != nil {
			return err
		}
	}
	if err == nil {
		err = poll(ctx, func() error { return r.ready(ctx, client) })
	}
	if err != nil {
		if s, _ := localagent.Query(context.WithoutCancel(ctx), AgentSocket); s.State == localagent.Starting { // otherwise err says enough
			err = errors.New(s.String())
		}
		logs := logDir
		if systemd.Booted() && agent.backgroundPID() == 0 {
			logs = `"journalctl -u 'migrate-*'"`
		}
		return fmt.Errorf("%s is configured but not ready: %w; see %s, run \"migratectl doctor\" here and on a coordinator for the firewall commands, then repeat this command", r.Name, err, logs)
	}
	return nil
}

func (r *run) startDaemon(ctx context.Context, d daemon, as *syscall.Credential) error {
	if d.backgroundPID() != 0 {
		return nil
	}
	switch hasUnit, err := d.hasUnit(ctx); {
	case err != nil:
		return err
	case hasUnit:
		if err := command(ctx, "systemctl", "enable", "--now", "--no-block", d.program()); err != nil {
			return err
		}
		r.say("Enabled and started %s.service.", d.program())
	case !d.running():
		if err := d.spawn(as); err != nil {
			return err
		}
		r.say("Started %s in the background (log: %s). It has no systemd unit: repeat this command after a crash or reboot.", d.program(), d.logFile())
	}
	return nil
}

func (r *run) ready(ctx context.Context, client *api.Client) error {
	if h, err := client.Host(ctx, r.Name); err != nil {
		return err
	} else if h.Kernel == "" {
		return errors.New("the leader cannot reach this host's agent")
	}
	if !exists(coordinator.config()) {
		return nil
	}
	all, err := client.Servers(ctx)
	if err == nil && !slices.ContainsFunc(all.Servers, func(s api.Server) bool { return s.Name == r.Name && s.Voter && s.Status == "alive" }) {
		err = errors.New("this host's coordinator is not a voting member")
	}
	return err
}

// poll calls check until it succeeds. On a timeout it returns the last error from before the deadline.
func poll(ctx context.Context, check func() error) (last error) {
	for tick := time.Tick(250 * time.Millisecond); ; <-tick {
		switch err := check(); {
		case err == nil:
			return nil
		case errors.Is(ctx.Err(), context.Canceled):
			return ctx.Err()
		case ctx.Err() != nil:
			return cmp.Or(last, err)
		default:
			last = err
		}
	}
}
