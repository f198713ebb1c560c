package main

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/textfile"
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
		Short: "Notify load balancers and other systems of migrations",
		Long: `A hook is a webhook URL or a program on a host. It receives a JSON description of a
migration at any of these points:

  pre-move      the checks have passed; nothing has been copied yet
  pre-freeze    memory is copied; the process is still running
  post-freeze   the process is frozen and all its state is transferred
  pre-resume    the destination is ready; the migration is about to commit
  post-move     the process is running on the destination
  aborted       the process was not migrated

At the first four points, the migration waits for its hooks, and any of them can veto
it. Every pre-move is followed by either post-move or aborted.

An address hook moves the route or cloud IP of a routed (/32 or /128) service address.
It uses these points instead:

  address-check     preflight: could the address be assigned to the host? (optional)
  address-assign    deliver the address's traffic to the host
  address-release   the address was removed (optional)`,
		Args: cobra.NoArgs,
		RunE: list,
	}
	hook.AddCommand(newHookSet(s), newHookLog(s), &cobra.Command{Use: "ls", Short: "List the hooks", Args: cobra.NoArgs, RunE: list}, &cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a hook, including from migrations in progress",
		Args:  one("NAME"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			h, err := client.RemoveHook(cmd.Context(), args[0])
			if err != nil {
				return refusedFor(err, api.CodeNotFound)
			}
			return s.output(cmd).write(h, func(w io.Writer) { fmt.Fprintf(w, "Removed hook %s.\n", h.Name) })
		}),
	})
	return hook
}

func newHookSet(s *settings) *cobra.Command {
	var h migrate.Hook
	var points, networks []string
	var secretFile string
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Create or replace a hook",
		Long: `Creates or replaces a hook.

A webhook receives a POST signed according to Standard Webhooks. It returns 2xx for
success, or 409 with a reason to veto the migration.

A program is an executable in the agent's hooks_dir. It receives the hook point as its
argument and JSON on standard input. It exits with 0 for success, or prints a reason
and exits with 77 to veto. Any other result is retried.`,
		Example: `  migratectl hook set web.app1 --user 33 --command app1.conf --at pre-move,post-move,aborted --program haproxy --host lb-1
  migratectl hook set route --at address-check,address-assign,address-release --program route
  head -c 32 /dev/urandom | base64 >secret
  migratectl hook set db.example --user 999 --at post-move,aborted --url https://registry.example/moved --secret-file secret`,
		Args: one("NAME"),
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, args []string) error {
			h.Name = args[0]
			for _, p := range points {
				h.Points = append(h.Points, migrate.Point(p))
			}
			for _, text := range networks {
				p, err := netip.ParsePrefix(text)
				if err != nil {
					return fmt.Errorf("invalid --network %q: expected a prefix such as 10.99.0.0/24", text)
				}
				h.Networks = append(h.Networks, p)
			}
			if secretFile != "" {
				secret, err := textfile.Read(secretFile)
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
	flags.StringSliceVar(&points, "at", nil, "comma-separated hook `POINTS` (see \"migratectl hook --help\")")
	addMatch(cmd, &h.Match)
	flags.StringSliceVar(&networks, "network", nil, "limit an address hook to the addresses in these `PREFIXES` (default all)")
	flags.StringVar(&h.URL, "url", "", "webhook `URL`")
	flags.StringVar(&secretFile, "secret-file", "", "`FILE` containing the webhook secret: 24 to 64 bytes in base64")
	flags.StringVar(&h.Program, "program", "", "`NAME` of a program in hooks_dir to run instead of a webhook")
	flags.StringVar(&h.Host, "host", "", "`HOST` that runs the program, @source or @destination (default: @destination for pre-resume, post-move and address hooks, otherwise @source)")
	flags.DurationVar(&h.Timeout, "timeout", 0, "how long a migration waits for the hook (default 10s, or 1s if it runs during the freeze)")
	flags.StringVar((*string)(&h.OnFailure), "on-failure", string(migrate.FailureAborts), "action if the hook has not succeeded by the timeout: abort or continue")
	flags.DurationVar(&h.RetryFor, "retry-for", 0, "how long to retry post-move and aborted calls (default 10m)")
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
		selects := matching(h.Match)
		if len(h.Networks) > 0 {
			selects = "network " + strings.Trim(fmt.Sprint(h.Networks), "[]")
		}
		rows = append(rows, []string{h.Name, selects, points, h.Timeout.String(), string(h.OnFailure), calls})
	}
	table(w, []string{"HOOK", "FOR", "AT", "TIMEOUT", "ON FAILURE", "CALLS"}, rows)
}

func newHookLog(s *settings) *cobra.Command {
	var hook string
	var limit int
	cmd := &cobra.Command{
		Use:   "log [MIGRATION]",
		Short: "Show hook deliveries and their results",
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
	cmd.Flags().StringVar(&hook, "hook", "", "show only the hook with this `NAME`")
	cmd.Flags().IntVar(&limit, "limit", 20, "number of recent migrations to show (1,000 are retained)")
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
