package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// settlePatience is how long a move that is decided is watched for both hosts
// to have cleaned up. One of them may be lost for good. While both are alive, the
// wait is repeated up to settleTimeout: a slow host takes long to remove a workload.
const (
	settlePatience = 10 * time.Second
	settleTimeout  = 5 * time.Minute
)

func newMove(s *settings) *cobra.Command {
	var (
		req       api.MoveRequest
		o         = &req.Options
		bandwidth bitRate
		detach    bool
		named     workloadName
	)
	cmd := &cobra.Command{
		Use:   "move PID --to HOST",
		Short: "Move a running process to another host",
		Long: `Live-migrates a process and its descendants to another host. Memory is copied in
rounds while the process runs. The process is then frozen, its remaining state is
transferred, and it resumes on the destination. Afterwards, "migratectl show ID" has the
rounds and a breakdown of the downtime; "migratectl migrations" lists the IDs.

A container (--container, or the PID of its init) or a systemd service (--unit) stays
under the control of its runtime or of systemd on the destination. A service takes its
data directories with it. A Kubernetes pod (--pod NAMESPACE/NAME) migrates through a
PodMigration, which migrate-kube creates with your kubeconfig. It takes only --to,
--linger, --max-downtime, --strict, --bandwidth, --auto-converge, --accept,
--allow-degraded, --detach and --json.

If preflight finds blockers, they are listed and nothing is changed (exit code 2).
If the migration fails before it commits, the process keeps running on the source
(exit code 3). If it loses connections or files after the commit, the process runs on
the destination and the report lists them (exit code 6).

A process that writes memory faster than it can be copied misses --max-downtime.
--auto-converge slows it until the copy catches up. --mode hybrid instead resumes it on
the destination and copies the remaining pages afterwards; --mode post-copy does that
with nearly all pages. Until the last page has arrived, losing the source host loses
the process (exit code 5).

The process keeps its PID, which must be free on the destination. With --pids private,
it keeps its PID inside a new PID namespace, and its new host PID is printed.

Standard streams connected to a terminal, a supervisor or a pipe outside the tree
("job | tee log") are relayed by the agents, so both hosts must stay up. With
--stdio detach, input is at end of file and output goes to a log on the destination:
` + logs + `.

Syslog and journal sockets are reconnected on the destination. Other Unix socket
connections to processes outside the tree block the migration. Use --unix-sockets close
if the program can handle a closed connection.

The destination trusts the source's description of the process, so a compromised source
can gain root on it. --user limits the restored process to that user's privileges.

Ctrl-C cancels the migration and waits for the result. A second Ctrl-C stops waiting
(exit code 4); use "migratectl show ID" to see the result.`,
		Example: `  migratectl move 4711 --to host-b
  migratectl move --container web --to host-b
  migratectl move --unit redis-server --to host-b
  migratectl move --pod default/cache --to node-2
  migratectl move 4711 --to any --require disk=ssd     # choose a host by label
  migratectl move 4711 --to host-b --rehearse          # measure without moving
  migratectl move 4711 --to host-b --max-downtime 20ms --strict
  migratectl move 4711 --to host-b --bandwidth 1Gbit
  migratectl move 4711 --to host-b --auto-converge     # for a write-heavy process
  migratectl move 4711 --to host-b --with-address 10.0.0.100
  migratectl move --project shop --to host-b           # all containers of a Compose project
  migratectl move 4711 --to host-b --stdio detach
  migratectl move 4711 --to host-b --pids private      # PID 4711 is in use on host-b
  migratectl move 4711 --to host-b --carry-files       # copy open and mapped files
  migratectl move 4711 --to host-b --carry-directory /srv/app
  migratectl move 4711 --to host-b --user 1000         # the source is not trusted
  id=$(migratectl move 4711 --to host-b --detach); migratectl watch $id`,
		Args: named.args,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if err := named.delegate(cmd); err != nil {
				return err
			}
			if req.PID, req.Workload, req.WithWorkloads, err = named.parse(args); err != nil {
				return err
			}
			o.BandwidthBytes = uint64(bandwidth)
			if o.MaxDowntime <= 0 || o.MaxRounds <= 0 {
				return errors.New("--max-downtime and --max-rounds must be greater than 0")
			}
			if err := errors.Join(o.Validate(), checkMaxThrottle(cmd, o.MaxThrottle)); err != nil {
				return err
			}
			client, target, err := s.client(cmd.Context())
			if err != nil {
				return named.suggestNamespace(err)
			}
			defer client.Close()
			if req.From, err = target.source(req.From); err != nil {
				return err
			}
			m := &mover{client: client, out: s.output(cmd), stderr: cmd.ErrOrStderr()}
			if detach {
				return m.detach(cmd.Context(), req)
			}
			return m.move(cmd.Context(), req)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&req.To, "to", "", "destination `HOST`, or \"any\" to choose the best fit")
	addRequire(cmd, &req.Require)
	addPriority(cmd, &req.Priority)
	flags.StringVar(&req.Cause, "cause", "", "`TEXT` to record as the reason for the migration")
	addFrom(cmd, &req.From)
	named.addFlags(cmd)
	addTransferBoot(cmd, o)
	flags.DurationVar(&o.MaxDowntime, "max-downtime", migrate.DefaultMaxDowntime, "freeze the process once the estimated downtime is within this limit")
	flags.BoolVar(&o.Strict, "strict", false, "abort rather than exceed --max-downtime")
	flags.IntVar(&o.MaxRounds, "max-rounds", migrate.DefaultMaxRounds, "maximum number of pre-copy rounds before the freeze")
	flags.Var(&bandwidth, "bandwidth", "network bandwidth limit, such as 500Mbit, 1Gbps or 100MB/s")
	flags.StringVar((*string)(&o.Compress), "compress", string(migrate.CompressAuto), "compression `CODEC`: auto, none, s2 or zstd")
	flags.BoolVar(&o.Rehearse, "rehearse", false, "dry run: copy and freeze the process, resume it on the source, and report the cost")
	flags.BoolVar(&o.Verify, "verify", false, "compare all memory on both hosts, and the fast path with a full dump, in the freeze (slow)")
	addConsent(cmd, &o.Accept, &o.AllowDegraded)
	addConvergence(cmd, &o.Mode, &o.AutoConverge, &o.MaxThrottle)
	addCarry(cmd, o)
	addWithAddress(cmd, o)
	addOutside(cmd, o)
	addIgnoreCPUFeatures(cmd, &o.IgnoreCPUFeatures)
	addPIDs(cmd, &o.PIDs)
	addUsers(cmd, o)
	flags.Duration("linger", 0, "how long a Kubernetes source pod and its token outlive the hand-over (default: as long as needed)")
	flags.BoolVar(&detach, "detach", false, "print the migration ID and exit without waiting")
	_ = cmd.MarkFlagRequired("to")
	groupMoveFlags(cmd)
	return cmd
}

const acceptUsage = "proceed despite the blockers whose hints ask for this `CODE` (repeatable)"

// addConsent adds the flags that turn blockers into warnings.
func addConsent(cmd *cobra.Command, codes *migrate.Consent, all *bool) {
	cmd.Flags().Var(codes, "accept", acceptUsage)
	cmd.Flags().BoolVar(all, "allow-degraded", false, "accept all codes, including lost data and a second copy; prefer --accept")
}

// addRequire adds the flag about the destination's labels.
func addRequire(cmd *cobra.Command, labels *migrate.Labels) {
	cmd.Flags().Var((*labelList)(labels), "require", "label that the destination must have (repeatable)")
}

// addPriority adds the flag about the queue.
func addPriority(cmd *cobra.Command, priority *int) {
	cmd.Flags().IntVar(priority, "priority", 0, "queue priority from -100 to 100; higher values start first")
}

// addWithAddress adds the flags that name further processes and service addresses.
func addWithAddress(cmd *cobra.Command, o *migrate.Options) {
	cmd.Flags().IntSliceVar(&o.With, "with", nil, "`PID` of another process of the same host to migrate in the same freeze, such as a local peer (repeatable)")
	cmd.Flags().Var((*addrList)(&o.WithAddresses), "with-address", "service `ADDRESS` to migrate even if no socket is bound to it (repeatable)")
}

// logs is where detached processes write to (kind.LogDirectory).
const logs = "/var/log/pagurus/stdio/NAME-PID.log"

// addOutside adds the flags about what leads to who does not move.
func addOutside(cmd *cobra.Command, o *migrate.Options) {
	addSockets(cmd, o)
	cmd.Flags().BoolVar(&o.DropConnections, "drop-connections", false, "reset TCP connections whose local address does not migrate, instead of forwarding them")
	cmd.Flags().StringVar((*string)(&o.Stdio), "stdio", string(migrate.StdioRelay), "`MODE` for standard streams connected outside the process tree: relay, detach or refuse")
}

// addSockets adds those of them that are about unix sockets.
func addSockets(cmd *cobra.Command, o *migrate.Options) {
	cmd.Flags().StringVar((*string)(&o.Syslog), "syslog", "", "`MODE` for syslog and journal sockets: reconnect (default), close or refuse")
	cmd.Flags().StringVar((*string)(&o.UnixSockets), "unix-sockets", "", "`MODE` for other Unix sockets connected outside the process tree: refuse (default) or close")
}

// addPIDs adds the flag about process ids.
func addPIDs(cmd *cobra.Command, pids *migrate.PIDs) {
	cmd.Flags().StringVar((*string)(pids), "pids", "", "PID namespace `MODE`: host (default; the PIDs must be free), private (a new namespace) or auto (host if free, else private)")
}

// addUsers adds the flag that limits a move to some users.
func addUsers(cmd *cobra.Command, o *migrate.Options) {
	cmd.Flags().Var((*userList)(&o.Users), "user", "require the process to belong to this `UID` or local user name, and restore it with only that user's privileges (repeatable)")
}

// A userList is a flag that may be repeated.
type userList []uint32

func (l *userList) Type() string   { return "UID" }
func (l *userList) String() string { return strings.Trim(fmt.Sprint(*l), "[]") }

// Set takes comma-separated UIDs or user names.
func (l *userList) Set(text string) error {
	for name := range strings.SplitSeq(text, ",") {
		uid, err := parseUser(strings.TrimSpace(name))
		if err != nil {
			return err
		}
		*l = append(*l, uid)
	}
	return nil
}

// addCarry adds the flags that have files and limits go along.
func addCarry(cmd *cobra.Command, o *migrate.Options) {
	cmd.Flags().BoolVar(&o.CarryLimits, "carry-limits", false, "apply the source cgroup's memory, CPU and task limits on the destination")
	const name = "carry-files"
	cmd.Flags().StringVar((*string)(&o.CarryFiles), name, "", "copy open and mapped files that are `missing` on the destination; =overwrite also replaces files that differ")
	cmd.Flags().Lookup(name).NoOptDefVal = string(migrate.CarryMissing)
	cmd.Flags().Var((*directoryList)(o), "carry-directory", "copy `DIRECTORY` recursively to the destination; implies --carry-files (repeatable)")
	addStorage(cmd, &o.LeaveDirectories, &o.SetAside)
}

// A directoryList is a flag that may be repeated, of options.
type directoryList migrate.Options

func (l *directoryList) Type() string   { return "DIRECTORY" }
func (l *directoryList) String() string { return strings.Join(l.CarryDirectories, ",") }

// Set takes one directory. It may be told as seen from here.
func (l *directoryList) Set(text string) error {
	err := (*pathList)(&l.CarryDirectories).Set(text)
	if l.CarryFiles == migrate.CarryNone {
		l.CarryFiles = migrate.CarryMissing
	}
	return err
}

// An addrList is a flag that may be repeated.
type addrList []netip.Addr

func (l *addrList) Type() string { return "ADDRESS" }

func (l *addrList) String() string {
	var texts []string
	for _, a := range *l {
		texts = append(texts, a.String())
	}
	return strings.Join(texts, ",")
}

// Set takes one address, or several with commas between them.
func (l *addrList) Set(text string) error {
	for one := range strings.SplitSeq(text, ",") {
		a, err := parseAddress(one)
		if err != nil {
			return fmt.Errorf("%q is not an IP address (example: 10.0.0.100)", one)
		}
		if !slices.Contains(*l, a) {
			*l = append(*l, a)
		}
	}
	return nil
}

// parseAddress also accepts the CIDR form that "address add" takes, and ignores its prefix length.
func parseAddress(text string) (netip.Addr, error) {
	if p, err := netip.ParsePrefix(text); err == nil {
		return p.Addr(), nil
	}
	return netip.ParseAddr(text)
}

// parsePID reads the PID of a verb's argument.
func parsePID(arg string) (int, error) {
	pid, err := strconv.ParseInt(arg, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("%q is not a PID; list processes with \"migratectl ps\"", arg)
	}
	return int(pid), nil // that no process has such a number is the agent's word
}

// A mover asks for one migration and stays with it.
type mover struct {
	client *api.Client
	out    output
	stderr io.Writer
}

// create asks for the migration. Even without an answer it may exist.
func (m *mover) create(ctx context.Context, req api.MoveRequest) (migrate.Report, error) {
	r, err := m.client.Move(ctx, req)
	if errors.Is(err, api.ErrNoAnswer) || errors.Is(err, context.Canceled) {
		err = &hintError{err, "the request may have been accepted: check \"migratectl migrations\" before retrying"}
	}
	return r, refused(err)
}

func (m *mover) detach(ctx context.Context, req api.MoveRequest) error {
	r, err := m.create(ctx, req)
	if err != nil {
		return err
	}
	return m.out.write(r, func(w io.Writer) { fmt.Fprintln(w, r.ID) })
}

// move stays until the migration has ended. Signals mean something else here
// than in other verbs: the first one cancels the migration.
func (m *mover) move(ctx context.Context, req api.MoveRequest) error {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, unix.SIGINT, unix.SIGTERM)
	defer signal.Stop(signals)
	r, err := m.create(ctx, req)
	if err != nil {
		return err
	}
	// The verb's context has ended when the first signal is here.
	r, err = m.follow(context.WithoutCancel(ctx), r, signals)
	if err != nil {
		return err
	}
	if err := m.out.write(r, func(w io.Writer) { writeReport(w, r, r.State != migrate.StateDone) }); err != nil {
		return err
	}
	return withCommand(outcome(r), r.Blockers, os.Args[1:])
}

// follow watches a migration until it is settled, or until that takes too long
// after it has ended.
func (m *mover) follow(ctx context.Context, r migrate.Report, signals <-chan os.Signal) (migrate.Report, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	d := newDisplay(m.stderr, m.out.json)
	defer d.end()
	warned := warnEarly(d, r, nil)
	d.show(r)
	reports, failed := m.watch(ctx, r.ID)
	var late <-chan time.Time
	var cancelled chan string
	var waited time.Duration
	for !r.Settled {
		select {
		case r = <-reports:
			warned = warnEarly(d, r, warned)
			d.show(r)
			if r.State.Final() && late == nil {
				late = time.After(settlePatience)
			}
		case err := <-failed:
			return r, m.lost(r, err)
		case <-late:
			if waited += settlePatience; waited >= settleTimeout || !m.bothAlive(ctx, r) {
				return r, nil
			}
			late = time.After(settlePatience)
		case <-signals:
			if cancelled != nil {
				return r, &exitError{exitUndecided, fmt.Errorf("stopped waiting for migration %s: see \"migratectl show %s\"", r.ID, r.ID)}
			}
			d.say(fmt.Sprintf("cancelling migration %s; press Ctrl-C again to stop waiting", r.ID))
			cancelled = make(chan string, 1)
			go m.cancel(ctx, r.ID, cancelled)
		case line := <-cancelled:
			d.say(line)
		}
	}
	return r, nil
}

// warnEarly prints preflight's warnings about restarts and boots while the migration can still be cancelled. It returns all that it has printed.
func warnEarly(d display, r migrate.Report, told []migrate.Finding) []migrate.Finding {
	for _, f := range r.Warnings {
		if _, quiet := d.(*silent); !quiet && f.Code == migrate.CodeSupervised && f.NeedsAttention() && len(r.Blockers) == 0 && !slices.Contains(told, f) {
			d.say("warning: " + oneLine(f.String()))
			told = append(told, f)
		}
	}
	return told
}

// bothAlive reports whether the source and the destination are known to be alive.
func (m *mover) bothAlive(ctx context.Context, r migrate.Report) bool {
	status, err := m.client.Status(ctx)
	alive := func(name string) bool {
		return slices.ContainsFunc(status.Hosts, func(h api.HostStatus) bool { return h.Name == name && h.Status == "alive" })
	}
	return err == nil && alive(r.From) && alive(r.To)
}

// cancel asks for an abort and tells what came of it.
func (m *mover) cancel(ctx context.Context, id string, told chan<- string) {
	_, err := m.client.Cancel(ctx, id)
	problem, ok := errors.AsType[*api.Error](err)
	switch {
	case err == nil:
		told <- "cancelled; the process keeps running on the source"
	case ok && problem.Code == api.CodeTooLate:
		told <- "too late to cancel: " + problem.Error()
	default:
		told <- "cancelling failed: " + err.Error()
	}
}

// watch passes on what the coordinator tells of a migration.
func (m *mover) watch(ctx context.Context, id string) (<-chan migrate.Report, <-chan error) {
	reports, failed := make(chan migrate.Report), make(chan error, 1)
	go func() {
		for r, err := range m.client.Watch(ctx, id) {
			if err != nil {
				failed <- err
				return
			}
			select {
			case reports <- r:
			case <-ctx.Done():
				return
			}
		}
	}()
	return reports, failed
}

// lost is a migration that is under way and cannot be followed any more.
func (m *mover) lost(r migrate.Report, err error) error {
	return &exitError{exitUndecided, fmt.Errorf("lost track of migration %s in state %s: %w; see \"migratectl show %s\"", r.ID, r.State, err, r.ID)}
}
