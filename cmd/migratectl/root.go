package main

import (
	"crypto/tls"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/cmd/internal/release"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/manual"
	"github.com/pagurus-project/pagurus/trust"
)

// settings are the flags that every verb has.
type settings struct {
	server string
	lab    string
	json   bool

	tlsFiles  trust.Files
	tokenFile string
	patience  time.Duration
	brief     bool // a diagnosis does not extend the default of patience

	running invocation
}

// tls are the credentials for a coordinator that is reached by address.
func (s *settings) tls() (*tls.Config, error) {
	credentials, err := trust.Load(s.files())
	if err != nil {
		return nil, fmt.Errorf("loading the client certificate for --server (see --cert, --key, --ca): %w", err)
	}
	return credentials.Client(trust.AllowRoles(trust.RoleCoordinator)), nil
}

func newRoot() *cobra.Command {
	s := &settings{}
	root := &cobra.Command{
		Use:   "migratectl",
		Short: "Move running processes between hosts",
		Long: `migratectl live-migrates a process tree between Linux hosts, with its memory, threads,
open files and network connections.

To set up a cluster, run "migratectl init" on one host and the command that it prints
on the next. To try it on one machine, start a lab of three hosts:

  migratectl lab up
  migratectl lab exec -d host-a -- sleep 1000
  migratectl move PID --from host-a --to host-b
  migratectl lab down

migratectl connects to the first of these that applies: the coordinator in --server or
MIGRATE_SERVER, the lab in --lab or MIGRATE_LAB, the local agent, or the only lab on
this machine.

Exit codes:
  0  success
  1  usage error, or no response
  2  refused; nothing was changed
  3  aborted; the process remains on the source
  4  outcome unknown; see "migratectl show ID"
  5  the process was lost in post-copy
  6  incomplete; the process moved, but lost connections, files or signals`,
		Version:       version(),
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	root.PersistentPreRun = func(cmd *cobra.Command, args []string) { s.running = invocation{cmd, args} }
	root.SetFlagErrorFunc(explainFlagError)
	root.SetUsageTemplate(root.UsageTemplate() + "{{if .HasParent}}" + helpFooter + "{{end}}")
	root.SetVersionTemplate("migratectl {{.Version}}\n")
	flags := root.PersistentFlags()
	flags.StringVar(&s.server, "server", "", "coordinator addresses (host[:port], comma-separated) or a socket path")
	flags.StringVar(&s.lab, "lab", "", "name of the lab to connect to")
	flags.StringVar(&s.tlsFiles.CA, "ca", "", "CA certificate in PEM format (default $MIGRATE_CA or /etc/pagurus/ca.pem)")
	flags.StringVar(&s.tlsFiles.Cert, "cert", "", "client certificate (default $MIGRATE_CERT or /etc/pagurus/operator.pem)")
	flags.StringVar(&s.tlsFiles.Key, "key", "", "client private key (default $MIGRATE_KEY or /etc/pagurus/operator.key)")
	flags.StringVar(&s.tokenFile, "token-file", "", "file containing a bearer token for a coordinator's token_port (default $MIGRATE_TOKEN_FILE, or the token in $MIGRATE_TOKEN)")
	flags.DurationVar(&s.patience, "patience", api.DefaultPatience, "how long to retry when no coordinator responds; through the local agent the default is 1m, and 3m while it starts")
	flags.BoolVar(&s.json, "json", false, "print JSON output")
	root.MarkFlagsMutuallyExclusive("server", "lab")
	root.AddCommand(
		newInit(s), newJoin(s), newJoinToken(s), newStatus(s),
		newMove(s), newCheck(s), newPs(s), newHosts(s),
		newMigrations(s), newShow(s), newWatch(s), newCancel(s), newFence(s),
		newDrain(s), newUndrain(s), newDrains(s), newPolicy(s), newLimits(s), newLabel(s), newEvents(s),
		newHook(s),
		newLoad(s), newBalance(s), newUI(s),
		newCheckpoint(s), newInspect(s), newRestore(s),
		newAddress(s), newServers(s), newTLS(s), newToken(s), newLab(s),
	)
	root.AddCommand(newDoctor(s), newDebug(s), newVersion(s), manual.Command(1))
	groupCommands(root)
	return root
}

// one is a verb's only argument.
func one(what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) != 1 {
			return fmt.Errorf("expected one %s, got %d: %s", what, len(args), cmd.UseLine())
		}
		return nil
	}
}

func version() string { return release.Version() }
