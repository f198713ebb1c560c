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
		Short: "Manage migration policies",
		Long: `A policy restricts the migration of matching processes, including migrations started
by a drain or the balancer. It applies to a process tree if any process in the tree
matches. If several policies match, all of them are enforced.`,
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
			return s.output(cmd).write(p, func(w io.Writer) { fmt.Fprintf(w, "Removed policy %s.\n", p.Name) })
		}),
	})
	return policy
}

func newPolicySet(s *settings) *cobra.Command {
	var p migrate.Policy
	var carried directoryList
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Create or replace a policy",
		Long: `Creates or replaces a policy. --label, --user, --command, --unit and --container select
processes; a process must match all that are given. Without them, the policy applies to
every process. The other flags set its rules. --mode applies to migrations that specify
none, except that pre-copy is always enforced.`,
		Example: `  migratectl policy set licensed --command lmgrd --never
  migratectl policy set monitoring --unit 'prometheus-*' --restartable
  migratectl policy set web --container web --automatic --with-address 10.0.0.101
  migratectl policy set db --user 999 --max-downtime 20ms --strict --require disk=ssd
  migratectl policy set batch --label pool=batch --hours 22:00-06:00 --parallel 4`,
		Args: one("NAME"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			p.Name, p.CarryDirectories = args[0], carried.CarryDirectories
			if err := cmp.Or(p.Validate(), checkMaxThrottle(cmd, p.MaxThrottle)); err != nil {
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
	flags.BoolVar(&p.Automatic, "automatic", false, "let drains and the balancer migrate matching containers and units")
	flags.BoolVar(&p.Restartable, "restartable", false, "let a reboot stop matching workloads: a drain does not count them as remaining")
	flags.BoolVar(&p.Never, "never", false, "never migrate matching processes")
	flags.DurationVar(&p.MaxDowntime, "max-downtime", 0, "upper limit for \"move --max-downtime\"")
	flags.BoolVar(&p.Strict, "strict", false, "abort rather than exceed the maximum downtime")
	flags.Var((*bitRate)(&p.BandwidthBytes), "bandwidth", "bandwidth limit per migration, such as 500Mbit")
	flags.IntVar(&p.Parallel, "parallel", 0, "maximum concurrent migrations")
	flags.StringVar((*string)(&p.Hours), "hours", "", "UTC time window `FROM-TO` in which migrations may start, such as 22:00-06:00; others are queued")
	addRequire(cmd, &p.Require)
	addPIDs(cmd, &p.PIDs)
	addConvergence(cmd, &p.Mode, &p.AutoConverge, &p.MaxThrottle)
	flags.Var(&carried, "carry-directory", "`DIRECTORY` to copy with every matching process (repeatable)")
	addStorage(cmd, &p.LeaveDirectories, &p.SetAside)
	flags.Var(&p.Accept, "accept", acceptUsage)
	flags.BoolVar(&p.Together, "together", false, "make a drain send the matching workloads to one host, and units in one freeze")
	flags.Var((*addrList)(&p.WithAddresses), "with-address", "service `ADDRESS` that a drain migrates with the matching workload (repeatable)")
	return cmd
}

// listPolicies tells them in the words of the flags.
func listPolicies(w io.Writer, all ...migrate.Policy) {
	var rows [][]string
	for _, p := range all {
		var rules phrases
		rules.add(p.Never, "never")
		rules.add(p.Automatic, "automatic")
		rules.add(p.Restartable, "restartable")
		rules.add(len(p.WithAddresses) > 0, "with-address %s", (*addrList)(&p.WithAddresses))
		rules.add(p.MaxDowntime > 0, "max-downtime %v", p.MaxDowntime)
		rules.add(p.Strict, "strict")
		rules.add(p.BandwidthBytes > 0, "bandwidth %s", bits(p.BandwidthBytes))
		rules.add(p.Parallel > 0, "parallel %d", p.Parallel)
		rules.add(p.Hours != "", "hours %s UTC", p.Hours)
		rules.add(len(p.Require) > 0, "require %s", p.Require)
		rules.add(p.PIDs != "", "pids %s", p.PIDs)
		rules.add(p.Mode != "", "mode %s", p.Mode)
		rules.add(p.AutoConverge, "auto-converge")
		rules.add(p.MaxThrottle > 0, "max-throttle %d%%", p.MaxThrottle)
		for _, dir := range p.CarryDirectories {
			rules.add(true, "carry-directory %s", dir)
		}
		for _, dir := range p.LeaveDirectories {
			rules.add(true, "leave-directory %s", dir)
		}
		rules.add(p.SetAside, "set-aside")
		rules.add(len(p.Accept) > 0, "accept %s", p.Accept)
		rules.add(p.Together, "together")
		rows = append(rows, []string{p.Name, matching(p.Match), cmp.Or(rules.String(), "none")})
	}
	table(w, []string{"POLICY", "FOR", "RULES"}, rows)
}

// addMatch adds the flags that choose processes.
func addMatch(cmd *cobra.Command, m *migrate.Match) {
	flags := cmd.Flags()
	flags.Var((*labelList)(&m.Labels), "label", "match processes on hosts with this label (repeatable)")
	flags.Var((*userList)(&m.Users), "user", "match processes of this `UID` or local user name (repeatable)")
	flags.StringVar(&m.Command, "command", "", "match command lines against this `REGEXP`, like pgrep -f")
	addWorkloads(cmd, &m.Workloads, "match")
}

// matching tells in their words which are chosen.
func matching(m migrate.Match) string {
	var parts phrases
	parts.add(len(m.Labels) > 0, "label %s", m.Labels)
	parts.add(len(m.Users) > 0, "user %s", (*userList)(&m.Users))
	parts.add(m.Command != "", "command %s", m.Command)
	parts.add(len(m.Workloads) > 0, "%s", strings.Join(m.Workloads, ","))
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
