package main

import (
	"errors"
	"fmt"
	"io"
	"reflect"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newBalance(s *settings) *cobra.Command {
	var (
		wanted      = api.Balancing{}.WithDefaults()
		dryRun, all bool
	)
	cmd := &cobra.Command{
		Use:   "balance [on|off]",
		Short: "Move processes off overloaded hosts automatically",
		Long: `Shows the balancer's settings and changes those given as flags. The balancer is off
by default.

When a host stays above a threshold for the hold time, the balancer migrates the
process tree whose benefit over the payback time most exceeds its predicted cost.
Both hosts are then measured again. Policies, drains and limits apply.

--dry-run explains what the balancer would move now, without changing anything.`,
		Example: `  migratectl balance --dry-run
  migratectl balance --cpu 70% --hold 5m --among pool=batch
  migratectl balance on
  migratectl balance off`,
		ValidArgs: []string{"on", "off"},
		Args:      cobra.MatchAll(cobra.MaximumNArgs(1), cobra.OnlyValidArgs),
	}
	flags := cmd.Flags()
	flags.SortFlags = false
	flags.BoolVar(&dryRun, "dry-run", false, "explain the proposed migrations without running them")
	flags.Var((*percentage)(&wanted.CPUThreshold), "cpu", "CPU load, as shown by \"migratectl load\", above which a host is overloaded")
	flags.Var((*percentage)(&wanted.MemoryThreshold), "memory", "memory load above which a host is overloaded")
	flags.DurationVar(&wanted.Hold, "hold", wanted.Hold, "how long a host must stay overloaded before a process is moved")
	flags.DurationVar(&wanted.CoolDown, "cool-down", wanted.CoolDown, "minimum time between migration attempts for the same process")
	flags.DurationVar(&wanted.Payback, "payback", wanted.Payback, "time within which a migration's benefit must exceed its cost")
	flags.IntVar(&wanted.Budget, "budget", wanted.Budget, "maximum migrations per hour, including failed ones")
	flags.DurationVar(&wanted.Interval, "interval", wanted.Interval, "time between load measurements")
	flags.Var((*labelList)(&wanted.Among), "among", "balance only hosts with this label (repeatable)")
	flags.Var((*userList)(&wanted.Options.Users), "user", "move only processes of this `UID` or local user name, as with \"move --user\" (repeatable)")
	flags.BoolVar(&wanted.Options.CarryLimits, "carry-limits", false, "preserve cgroup memory, CPU and task limits, as with \"move --carry-limits\"")
	addIgnoreCPUFeatures(cmd, &wanted.Options.IgnoreCPUFeatures)
	addPIDs(cmd, &wanted.Options.PIDs)
	addWorkloads(cmd, &wanted.Options.Workloads, "also move")
	flags.BoolVar(&all, "all", false, "clear --among, --user, --container and --unit")
	cmd.RunE = s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
		if min(wanted.Hold, wanted.CoolDown, wanted.Payback, wanted.Interval) <= 0 || wanted.Budget <= 0 {
			return errors.New("durations and --budget must be greater than 0; to disable balancing, run \"migratectl balance off\"")
		}
		before, err := client.Balancing(cmd.Context())
		if err != nil {
			return refused(err)
		}
		b := before
		if len(args) > 0 {
			b.On = args[0] == "on"
		}
		if all {
			b.Among, b.Options.Users, b.Options.Workloads = nil, nil, nil
		}
		if len(wanted.Options.Workloads) > 0 {
			b.Options.Workloads = wanted.Options.Workloads
		}
		b.CPUThreshold, b.MemoryThreshold = either(cmd, "cpu", wanted.CPUThreshold, b.CPUThreshold), either(cmd, "memory", wanted.MemoryThreshold, b.MemoryThreshold)
		b.Hold, b.CoolDown = either(cmd, "hold", wanted.Hold, b.Hold), either(cmd, "cool-down", wanted.CoolDown, b.CoolDown)
		b.Payback, b.Budget = either(cmd, "payback", wanted.Payback, b.Payback), either(cmd, "budget", wanted.Budget, b.Budget)
		b.Interval, b.Among = either(cmd, "interval", wanted.Interval, b.Interval), either(cmd, "among", wanted.Among, b.Among)
		b.Options.Users = either(cmd, "user", wanted.Options.Users, b.Options.Users)
		b.Options.IgnoreCPUFeatures = either(cmd, ignoreCPUFeaturesFlag, wanted.Options.IgnoreCPUFeatures, b.Options.IgnoreCPUFeatures)
		b.Options.CarryLimits = either(cmd, "carry-limits", wanted.Options.CarryLimits, b.Options.CarryLimits)
		b.Options.PIDs = either(cmd, "pids", wanted.Options.PIDs, b.Options.PIDs)
		switch changed := !reflect.DeepEqual(b, before); {
		case dryRun && changed:
			return errors.New("--dry-run uses the saved settings: change them first (nothing moves while the balancer is off)")
		case dryRun:
			proposals, err := client.Proposals(cmd.Context())
			if err != nil {
				return refused(err)
			}
			return s.output(cmd).write(proposals, func(w io.Writer) { explainProposals(w, b, proposals) })
		case changed:
			if b, err = client.SetBalancing(cmd.Context(), b); err != nil {
				return refused(err)
			}
		}
		return s.output(cmd).write(b, func(w io.Writer) { showBalancing(w, b) })
	})
	return cmd
}

// percentage is a flag such as 80%; it is kept as a share.
type percentage float64

func (p *percentage) Type() string   { return "percent" }
func (p *percentage) String() string { return percent(float64(*p)) }

func (p *percentage) Set(s string) error {
	number, marked := strings.CutSuffix(s, "%") // or 0.8 would be taken for less than a hundredth
	n, err := strconv.ParseFloat(number, 64)
	if !marked || err != nil || !(n > 0 && n <= 1e4) {
		return fmt.Errorf("%q is not a valid percentage (example: 80%%)", s)
	}
	*p = percentage(n / 100)
	return nil
}

func balancerState(b api.Balancing) string {
	state := phrases{"The balancer is off"}
	if b.On {
		state = phrases{"The balancer is on"}
	}
	state.add(len(b.Among) > 0, "among hosts with %s", b.Among)
	state.add(len(b.Options.Users) > 0, "for users %v", b.Options.Users)
	state.add(b.Options.PIDs != "", "with --pids %s", b.Options.PIDs)
	return state.String()
}

func showBalancing(w io.Writer, b api.Balancing) {
	fmt.Fprintf(w, "%s.\n\n", balancerState(b))
	table(w, []string{"CPU", "MEMORY", "HOLD", "COOL-DOWN", "PAYBACK", "BUDGET", "INTERVAL"}, [][]string{{
		percent(b.CPUThreshold), percent(b.MemoryThreshold), b.Hold.String(), b.CoolDown.String(), b.Payback.String(),
		fmt.Sprint(b.Budget, " per hour"), b.Interval.String(),
	}})
}

func explainProposals(w io.Writer, b api.Balancing, all api.Proposals) {
	fmt.Fprintf(w, "%s. It proposes %s; remaining hourly budget: %d.\n", balancerState(b), plural(len(all.Proposals), "move"), all.BudgetLeft)
	for _, p := range all.Proposals {
		fmt.Fprintf(w, "\n%d (%s) from %s to %s\n  why      %s\n", p.PID, oneLine(migrate.Program(p.Command)), p.From.Host, p.To.Host, p.Why)
		for _, h := range []api.Shift{p.From, p.To} {
			fmt.Fprintf(w, "  %-8s CPU %s to %s, memory %s to %s\n", h.Host, percent(h.CPUBefore), percent(h.CPUAfter), percent(h.MemoryBefore), percent(h.MemoryAfter))
		}
		fmt.Fprintf(w, "  benefit  %.0f CPU seconds of overload avoided within %v\n", p.Benefit, b.Payback)
		fmt.Fprintf(w, "  cost     %.0f, with about %s of copying and %s of downtime\n", p.Cost, duration(p.CopyMS), duration(p.DowntimeMS))
		if !b.On {
			fmt.Fprintf(w, "  waits    for the balancer to be on, and then for the hold time of %v\n", b.Hold)
		} else if p.Waits != "" {
			fmt.Fprintf(w, "  waits    %s\n", p.Waits)
		}
	}
	if len(all.Proposals)+len(all.Unhelped) == 0 {
		fmt.Fprintf(w, "No participating host is above %s CPU or %s memory load.\n", percent(b.CPUThreshold), percent(b.MemoryThreshold))
	} else if len(all.Unhelped) > 0 {
		fmt.Fprintln(w)
	}
	listNotes(w, all.Unhelped)
}
