package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func newHook(s *settings) *cobra.Command {
	list := s.asking(func(cmd *cobra.Command, client *api.Client, _ []string) error {
		all, err := client.Hooks(cmd.Context())
		if err != nil {
			return refused(err)
		}
		return s.output(cmd).write(api.Hooks{Hooks: all}, func(w io.Writer) { listHooks(w, all...) })
	})
	hook := &cobra.Command{
		Use:   "hook",
		Short: "Tell a load balancer, or anybody, before and after moves",
		Long: `A hook is a URL or a program on a host, and is told of migrations in JSON, at any
of these points:

  pre-move      the process could move; nothing is copied yet
  pre-freeze    its memory is copied, and it still runs
  post-freeze   it stands still, and all of it has crossed
  pre-resume    only the decision is left before it runs at the destination
  post-move     it runs there
  aborted       it has not moved

At the first four a migration waits for its hooks, and each can veto it. Whoever
could hear of pre-move hears of post-move or aborted.`,
		Args: cobra.NoArgs,
		RunE: list,
	}
	hook.AddCommand(newHookSet(s), newHookLog(s), &cobra.Command{Use: "ls", Short: "List the hooks", Args: cobra.NoArgs, RunE: list}, &cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a hook, also from migrations that are under way",
		Args:  one("NAME"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			h, err := client.RemoveHook(cmd.Context(), args[0])
			if err != nil {
				return refusedFor(err, api.CodeNotFound)
			}
			return s.output(cmd).write(h, func(w io.Writer) { fmt.Fprintf(w, "Hook %s is called no longer.\n", h.Name) })
		}),
	})
	return hook
}

func newHookSet(s *settings) *cobra.Command {
	var h migrate.Hook
	var points []string
	var secretFile string
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Set a hook, in the place of the one of that name",
		Long: `Sets a hook. A webhook gets a POST that is signed as by Standard Webhooks, and
answers 2xx, or 409 with the reason of a veto. A program is a file in the agents'
hooks_dir; it gets the point as its argument and the JSON as its input, and ends
with 0, or with 77 after a line with the reason. Anything else is tried again.`,
		Example: `  migratectl hook set web.app1 --user 33 --command app1.conf --at pre-move,post-move,aborted --program haproxy --host lb-1
  head -c 32 /dev/urandom | base64 >secret
  migratectl hook set db.example --user 999 --at post-move,aborted --url https://registry.example/moved --secret-file secret`,
		Args: one("NAME"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			h.Name = args[0]
			for _, p := range points {
				h.Points = append(h.Points, migrate.Point(p))
			}
			if secretFile != "" {
				secret, err := os.ReadFile(secretFile)
				if err != nil {
					return fmt.Errorf("reading the secret: %w", err)
				}
				h.Secret = strings.Join(strings.Fields(string(secret)), "") // base64(1) breaks lines
			}
			if err := h.WithDefaults().Validate(); err != nil {
				return err
			}
			h, err := client.SetHook(cmd.Context(), h)
			if err != nil {
				return refused(err)
			}
			return s.output(cmd).write(h, func(w io.Writer) { listHooks(w, h) })
		}),
	}
	flags := cmd.Flags()
	flags.SortFlags = false
	flags.StringSliceVar(&points, "at", nil, "the `POINTS` at which it is called, with commas: see \"migratectl hook --help\"")
	addMatch(cmd, &h.Match)
	flags.StringVar(&h.URL, "url", "", "the `URL` of a webhook")
	flags.StringVar(&secretFile, "secret-file", "", "the `FILE` with its secret: 24 to 64 bytes in base64")
	flags.StringVar(&h.Program, "program", "", "in the place of those, the `NAME` of a program")
	flags.StringVar(&h.Host, "host", "", "the `HOST` that runs it, @source or @destination (default: the latter at pre-resume and post-move, else the former)")
	flags.DurationVar(&h.Timeout, "timeout", 0, "how long a migration waits for it (default 10s; 1s if it is called while the process stands still)")
	flags.StringVar((*string)(&h.OnFailure), "on-failure", string(migrate.FailureAborts), "what one does that has waited in vain: abort or continue")
	flags.DurationVar(&h.RetryFor, "retry-for", 0, "how long post-move and aborted are tried (default 10m)")
	return cmd
}

func listHooks(w io.Writer, all ...migrate.Hook) {
	var rows [][]string
	for _, h := range all {
		calls := cmp.Or(h.URL, h.Program)
		if h.Host != "" {
			calls += " on " + h.Host
		}
		points := strings.ReplaceAll(strings.Trim(fmt.Sprint(h.Points), "[]"), " ", ",")
		rows = append(rows, []string{h.Name, matching(h.Match), points, h.Timeout.String(), string(h.OnFailure), calls})
	}
	table(w, []string{"HOOK", "FOR", "AT", "TIMEOUT", "ON FAILURE", "CALLS"}, rows)
}

func newHookLog(s *settings) *cobra.Command {
	var hook string
	var limit int
	cmd := &cobra.Command{
		Use:   "log [MIGRATION]",
		Short: "Show what hooks were told, and what came of it",
		Args:  cobra.MaximumNArgs(1),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			all, err := client.Deliveries(cmd.Context(), strings.Join(args, ""), hook, limit)
			if err != nil {
				return refused(err)
			}
			return s.output(cmd).write(api.Deliveries{Migrations: all}, func(w io.Writer) {
				var rows [][]string
				for _, l := range slices.Backward(all) {
					for _, d := range l.Deliveries {
						rows = append(rows, []string{
							d.At.Local().Format(time.DateTime), l.Migration, d.Hook, string(d.Point), string(d.Result), fmt.Sprint(d.Tries), duration(d.MS), d.Detail,
						})
					}
				}
				table(w, []string{"TIME", "MIGRATION", "HOOK", "POINT", "RESULT", "TRIES", "TOOK", "DETAIL"}, rows)
			})
		}),
	}
	cmd.Flags().StringVar(&hook, "hook", "", "only of the hook with this `NAME`")
	cmd.Flags().IntVar(&limit, "limit", 20, "of how many migrations, the last ones; 1,000 are kept")
	return cmd
}

// lastDelivery tells in a few words how far the hooks of a migration are.
func lastDelivery(l migrate.HookLog) string {
	switch {
	case l.Over:
		return "over"
	case len(l.Deliveries) == 0:
		return "for " + strings.Join(l.Hooks, ", ")
	}
	d := l.Deliveries[len(l.Deliveries)-1]
	return fmt.Sprintf("%s at %s: %s", d.Hook, d.Point, d.Result)
}
