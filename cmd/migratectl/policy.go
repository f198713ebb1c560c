package main

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newPolicy(s *settings) *cobra.Command {
	list := s.asking(func(cmd *cobra.Command, client *api.Client, _ []string) error {
		all, err := client.Policies(cmd.Context())
		if err != nil {
			return refused(err)
		}
		return s.output(cmd).write(api.Policies{Policies: all}, func(w io.Writer) { listPolicies(w, all...) })
	})
	policy := &cobra.Command{
		Use:   "policy",
		Short: "Hold the migrations of some processes to rules",
		Long: `A policy holds the migrations of some processes to rules, whoever asks for them,
a drain included. It applies to a tree of which any process matches; of several
that apply each one holds.`,
		Args: cobra.NoArgs,
		RunE: list,
	}
	policy.AddCommand(newPolicySet(s), &cobra.Command{Use: "ls", Short: "List the policies", Args: cobra.NoArgs, RunE: list}, &cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a policy",
		Args:  one("NAME"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			p, err := client.RemovePolicy(cmd.Context(), args[0])
			if err != nil {
				return refusedFor(err, api.CodeNotFound)
			}
			return s.output(cmd).write(p, func(w io.Writer) { fmt.Fprintf(w, "Policy %s holds no longer.\n", p.Name) })
		}),
	})
	return policy
}

func newPolicySet(s *settings) *cobra.Command {
	var p migrate.Policy
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Set a policy, in the place of the one of that name",
		Long: `Sets a policy. --label, --user and --command choose the processes, of which all has
to be true; without any it is for all. The other flags are its rules.`,
		Example: `  migratectl policy set daemons --command 'sshd|systemd|cron' --never
  migratectl policy set db --user 999 --max-downtime 20ms --strict --require disk=ssd
  migratectl policy set batch --label pool=batch --hours 22:00-06:00 --parallel 4`,
		Args: one("NAME"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			p.Name = args[0]
			if err := p.Validate(); err != nil {
				return err
			}
			if err := client.SetPolicy(cmd.Context(), p); err != nil {
				return refused(err)
			}
			return s.output(cmd).write(p, func(w io.Writer) { listPolicies(w, p) })
		}),
	}
	flags := cmd.Flags()
	flags.SortFlags = false
	addMatch(cmd, &p.Match)
	flags.BoolVar(&p.Never, "never", false, "they do not move")
	flags.DurationVar(&p.MaxDowntime, "max-downtime", 0, "the most that \"move --max-downtime\" can be")
	flags.BoolVar(&p.Strict, "strict", false, "give up rather than stand still for longer")
	flags.Var((*bitRate)(&p.BandwidthBytes), "bandwidth", "the most that each may have, as 500Mbit")
	flags.IntVar(&p.Parallel, "parallel", 0, "how many move at a time")
	flags.StringVar((*string)(&p.Hours), "hours", "", "the `FROM-TO` in UTC within which they begin, as 22:00-06:00; they wait until then")
	addRequire(cmd, &p.Require)
	return cmd
}

// listPolicies tells them in the words of the flags.
func listPolicies(w io.Writer, all ...migrate.Policy) {
	var rows [][]string
	for _, p := range all {
		var rules phrases
		rules.add(p.Never, "never")
		rules.add(p.MaxDowntime > 0, "max-downtime %v", p.MaxDowntime)
		rules.add(p.Strict, "strict")
		rules.add(p.BandwidthBytes > 0, "bandwidth %s", bits(p.BandwidthBytes))
		rules.add(p.Parallel > 0, "parallel %d", p.Parallel)
		rules.add(p.Hours != "", "hours %s UTC", p.Hours)
		rules.add(len(p.Require) > 0, "require %s", p.Require)
		rows = append(rows, []string{p.Name, matching(p.Match), cmp.Or(rules.String(), "none")})
	}
	table(w, []string{"POLICY", "FOR", "RULES"}, rows)
}

// addMatch adds the flags that choose processes.
func addMatch(cmd *cobra.Command, m *migrate.Match) {
	flags := cmd.Flags()
	flags.Var((*labelList)(&m.Labels), "label", "for processes on hosts with this label; may be repeated")
	flags.Var((*userList)(&m.Users), "user", "for those of the user with this `UID`; may be repeated")
	flags.StringVar(&m.Command, "command", "", "for those in whose command line this `REGEXP` is found, as by pgrep -f")
}

// matching tells in their words which are chosen.
func matching(m migrate.Match) string {
	var parts phrases
	parts.add(len(m.Labels) > 0, "label %s", m.Labels)
	parts.add(len(m.Users) > 0, "user %s", (*userList)(&m.Users))
	parts.add(m.Command != "", "command %s", m.Command)
	return cmp.Or(parts.String(), "all")
}

// phrases are the parts of an enumeration.
type phrases []string

func (p *phrases) add(is bool, format string, args ...any) {
	if is {
		*p = append(*p, fmt.Sprintf(format, args...))
	}
}

func (p *phrases) String() string { return strings.Join(*p, ", ") }
