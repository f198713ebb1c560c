package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/cmd/internal/setup"
	"github.com/pagurus-project/pagurus/doctor"
	"github.com/pagurus-project/pagurus/doctor/examine"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/trust"
)

// examinePatience bounds all of an examination, beyond the patience with coordinators.
const examinePatience = 5 * time.Minute

// services are the flags that say how this host starts its daemons.
type services struct {
	agent, coordinator, user string
	kubernetes               bool
}

func (h *services) flags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&h.agent, "agent-config", "", "agent configuration `FILE` (default /etc/pagurus/agent.toml)")
	cmd.Flags().StringVar(&h.coordinator, "coordinator-config", "", "coordinator configuration `FILE` (default /etc/pagurus/coordinator.toml, if it exists)")
	cmd.Flags().StringVar(&h.user, "coordinator-user", "pagurus", "`USER` that the coordinator runs as")
	cmd.Flags().BoolVar(&h.kubernetes, "kubernetes-node", false, "omit the permission check, because only the controller starts migrations")
	_ = cmd.Flags().MarkHidden("kubernetes-node") // migrate-kube passes it
}

// all are those that this host is to have: an agent, unless it is a coordinator's alone.
func (h *services) all() (all []examine.Service) {
	configured := func(flag, path string) bool {
		_, err := os.Stat(path)
		return flag != "" || !errors.Is(err, fs.ErrNotExist)
	}
	agent := examine.Service{Program: examine.Agent, Config: cmp.Or(h.agent, defaultTLS+"/agent.toml")}
	coordinator := examine.Service{Program: examine.Coordinator, Config: cmp.Or(h.coordinator, defaultTLS+"/coordinator.toml"), User: h.user}
	if _, err := user.Lookup(h.user); err != nil && h.user == "pagurus" && setup.Enrolled() {
		coordinator.User = "" // without the package, init and join run it as root
	}
	if configured(h.coordinator, coordinator.Config) {
		all = append(all, coordinator)
	}
	if configured(h.agent, agent.Config) || len(all) == 0 {
		all = append(all, agent)
	}
	return all
}

// An examination is all that the doctor has found.
type examination struct {
	Checks    []doctor.Check           `json:"checks"`
	Firewalls []examine.Firewall       `json:"firewalls,omitempty"`
	daemons   map[string]doctor.Daemon // by program
}

func (s *settings) examine(ctx context.Context, h services) examination {
	ctx, cancel := context.WithTimeout(ctx, examinePatience+s.patience)
	defer cancel()
	s.brief = true
	e := examination{Checks: []doctor.Check{examine.Clock()}, daemons: map[string]doctor.Daemon{}}
	add := func(checks ...doctor.Check) {
		for _, c := range checks {
			if h.kubernetes && c.Topic == doctor.Permission {
				continue
			}
			if !slices.Contains(e.Checks, c) { // two daemons have much in common
				e.Checks = append(e.Checks, c)
			}
		}
	}
	_, unready := s.awaitAgent(ctx, lab.AgentSocket) // first, so that its ports are not reported as free
	starting, isStarting := errors.AsType[*startingError](unready)
	for _, service := range h.all() {
		d, checks := service.Examine(ctx)
		e.daemons[service.Program] = d
		add(checks...)
	}
	if isStarting {
		add(doctor.Cluster.Warn("run this command again when it is ready", "the cluster was not checked: %v", starting.status))
	} else {
		s.examineCluster(ctx, &e, add)
	}
	e.Firewalls = examine.Firewalls(slices.Concat(e.daemons[examine.Coordinator].Ports, e.daemons[examine.Agent].Ports))
	slices.SortStableFunc(e.Checks, func(a, b doctor.Check) int { return cmp.Compare(a.Topic, b.Topic) })
	return e
}

func (s *settings) examineCluster(ctx context.Context, e *examination, add func(...doctor.Check)) {
	if _, err := s.target(lab.AgentSocket); errors.Is(err, lab.ErrNone) && s.lab == "" {
		s.server = e.daemons[examine.Coordinator].Socket // on a host without an agent; a bundle goes on with it
	}
	client, t, err := s.client(ctx)
	if t.server != "" && t.server[0] != '/' {
		shown := s.files()
		if token, _ := s.token(); token != "" { // an error is the client's
			shown.Cert = ""
		}
		add(examine.Certificates(time.Now(), shown.CA, shown.Cert)...)
	}
	switch {
	case errors.Is(err, lab.ErrNone) && s.lab == "":
		add(examine.Unreached(errors.New("agent socket not found: " + lab.AgentSocket)))
	case err != nil:
		add(examine.Unreached(err))
	default:
		defer client.Close()
		cluster := examine.Cluster(ctx, client)
		if add(cluster...); (examination{Checks: cluster}).count(doctor.Failure) == 0 {
			add(examine.Migration(ctx, client, e.agentCertificate())...)
		}
	}
}

// agentCertificate returns the claims of this host's agent, if it has one.
func (e examination) agentCertificate() trust.Claims {
	for _, path := range e.daemons[examine.Agent].Certificates {
		if claims, err := trust.LoadClaims(path); err == nil && claims.Identity.Role == trust.RoleAgent {
			return claims
		}
	}
	return trust.Claims{}
}

func (e examination) printFirewalls(w io.Writer) {
	for i, f := range e.Firewalls {
		switch {
		case i > 0:
		case f.Detected:
			fmt.Fprintln(w, "\nFirewall commands that open this host's ports to all sources:")
		default:
			fmt.Fprintln(w, "\nNo firewall was detected on this host. These commands open its ports in one:")
		}
		if strings.HasSuffix(f.Tool, "tables") {
			f.Tool += " (lasts until reboot; also add the rules to the saved ruleset)"
		}
		fmt.Fprintf(w, "  # %s\n  %s\n", f.Tool, strings.Join(f.Commands, "\n  "))
	}
}

func (e examination) count(v doctor.Verdict) (n int) {
	for _, c := range e.Checks {
		if c.Verdict == v {
			n++
		}
	}
	return n
}

func (e examination) print(w io.Writer) {
	for _, c := range e.Checks {
		fmt.Fprintf(w, "%-7s  %-13s  %s\n", oneLine(string(c.Verdict)), oneLine(string(c.Topic)), oneLine(c.Detail))
		if c.Fix != "" {
			fmt.Fprintf(w, "%24sfix: %s\n", "", oneLine(c.Fix))
		}
	}
	e.printFirewalls(w)
	fmt.Fprintf(w, "\n%s, %s.\n", plural(e.count(doctor.Failure), "failure"), plural(e.count(doctor.Warning), "warning"))
}

func newDoctor(s *settings) *cobra.Command {
	var h services
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Check this host and suggest fixes",
		Long: `Checks this host without changing anything. The daemons do not have to be running.
Run it as root.

  configuration  each daemon can load its configuration as its own user
  kernel         the features that the agent needs are available
  capabilities   the running agent has its capabilities and is not confined
  limits         open files, PIDs and free space in the daemons' directories
  time           the clock is synchronized and agrees with a coordinator's
  ports          the daemons' ports are free or in use by them; gossip is reachable;
                 this host and up to 16 others reach each other's page ports
  permission     your credentials allow migrations
  certificates   remaining validity
  cluster        leader, unreachable daemons and version differences

It also prints the firewall commands for this host. The UDP tunnel between two hosts
is tested by "migratectl check PID --to HOST", if that process needs it.
The exit code is 2 if a check fails and 0 otherwise, even with warnings.`,
		Example: `  sudo migratectl doctor
  sudo migratectl doctor --json | jq '.checks[] | select(.verdict != "ok")'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			e := s.examine(cmd.Context(), h)
			if err := cmd.Context().Err(); err != nil {
				return err
			}
			err := s.output(cmd).write(e, e.print)
			if err == nil && e.count(doctor.Failure) > 0 {
				err = &exitError{code: exitRefused}
			}
			return err
		},
	}
	h.flags(cmd)
	return cmd
}
