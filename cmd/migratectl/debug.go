package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/doctor/bundle"
)

// How much of a log a bundle has at most: its end.
const (
	logBytes     = 16 << 20
	journalLines = "50000"
)

func newDebug(s *settings) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "debug",
		Short: "Collect diagnostic information",
		Args:  cobra.NoArgs,
		RunE:  func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newBundle(s))
	return cmd
}

// bundleSettings are the flags of debug bundle.
type bundleSettings struct {
	*settings
	services services
	out      string
	since    time.Duration
	logs     []string
}

func newBundle(s *settings) *cobra.Command {
	b := &bundleSettings{settings: s}
	cmd := &cobra.Command{
		Use:   "bundle",
		Short: "Write this host's logs and the cluster state to an archive, without secrets",
		Long: `Writes a .tar.gz archive for a bug report. It contains the output of "migratectl doctor",
daemon configuration, journal logs, kernel information and the cluster state: servers,
hosts, migrations, addresses, policies, hooks, limits, drains and metrics. Items that
could not be collected are listed in missing.txt. Run it as root on both hosts of a
migration.

The archive contains no keys, process memory, environment variables or command
arguments. Text that looks like a key, token or password is removed from logs. The
archive does contain host names, user names, file names and addresses.`,
		Example: `  sudo migratectl debug bundle
  sudo migratectl debug bundle --since 2h --out fault.tar.gz --log /var/log/agent.log`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return b.run(cmd) },
	}
	b.services.flags(cmd)
	cmd.Flags().StringVar(&b.out, "out", "", "output `FILE` (default pagurus-HOST-TIME.tar.gz)")
	cmd.Flags().DurationVar(&b.since, "since", 24*time.Hour, "how far back to read the journal")
	cmd.Flags().StringArrayVar(&b.logs, "log", nil, "daemon log `FILE` to include, for daemons that do not log to the journal (repeatable)")
	return cmd
}

func (b *bundleSettings) run(cmd *cobra.Command) error {
	ctx := cmd.Context()
	host, _ := os.Hostname() // it is but a name
	dir := fmt.Sprintf("pagurus-%s-%s", host, time.Now().UTC().Format("20060102T150405Z"))
	if b.out == "" {
		b.out = dir + ".tar.gz"
	}
	file, err := os.OpenFile(b.out, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return &hintError{err, "specify a new file with --out"}
	}
	w := bundle.NewWriter(file, dir)
	b.addHost(ctx, w)
	b.addCluster(ctx, w)
	missing, err := w.Close()
	if err = errors.Join(ctx.Err(), err, file.Close()); err != nil {
		return errors.Join(err, os.Remove(b.out))
	}
	return b.output(cmd).write(map[string]any{"file": b.out, "missing": append([]string{}, missing...)}, func(to io.Writer) {
		fmt.Fprintf(to, "Wrote %s.\n", b.out)
		for _, line := range missing {
			fmt.Fprintln(to, "Not collected:", oneLine(line))
		}
	})
}

func (b *bundleSettings) addHost(ctx context.Context, w *bundle.Writer) {
	e := b.examine(ctx, b.services)
	var text bytes.Buffer
	e.print(&text)
	w.Text("doctor.txt", text.Bytes(), nil)
	versions := fmt.Appendln(nil, "migratectl", version())
	for _, service := range b.services.all() {
		d := e.daemons[service.Program]
		versions = fmt.Appendln(versions, service.Program, d.Version)
		var unread error
		if d.Settings == "" {
			unread = errors.New("see doctor.txt")
		}
		w.Text("settings/"+service.Program+".toml", []byte(d.Settings), unread)
		lines, err := journal(ctx, service.Program, time.Now().Add(-b.since))
		w.Text("logs/"+service.Program+".journal", lines, err)
	}
	w.Text("versions.txt", versions, nil)
	for i, path := range b.logs {
		lines, err := tail(path)
		w.Text(fmt.Sprintf("logs/%d-%s", i+1, filepath.Base(path)), lines, err)
	}
	for _, name := range []string{"version", "cpuinfo", "meminfo", "loadavg", "uptime", "cgroups"} {
		content, err := os.ReadFile("/proc/" + name)
		w.Text("proc/"+name, content, err)
	}
}

// journal is what a unit's own processes have logged. Not all that is the unit's: processes that have arrived write there, too.
func journal(ctx context.Context, program string, since time.Time) ([]byte, error) {
	var complaints strings.Builder
	cmd := exec.CommandContext(ctx, "journalctl", "--quiet", "--no-pager", "--output=short-iso-precise", "--lines="+journalLines,
		fmt.Sprintf("--since=@%d", since.Unix()),
		"_SYSTEMD_UNIT="+program+".service", "SYSLOG_IDENTIFIER="+program, "+", "UNIT="+program+".service", "_PID=1")
	cmd.Stderr = &complaints
	lines, err := cmd.Output()
	if err == nil && len(lines) == 0 {
		err = errors.New("no journal entries found: specify a log file with --log")
	}
	if err != nil && complaints.Len() > 0 {
		err = fmt.Errorf("%w: %s", err, strings.TrimSpace(complaints.String()))
	}
	return lines, err
}

// tail is the last whole lines of a file.
func tail(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	_, short := file.Seek(-logBytes, io.SeekEnd)
	lines, err := io.ReadAll(io.LimitReader(file, logBytes))
	if short == nil { // half a secret does not look like one
		_, lines, _ = bytes.Cut(lines, []byte("\n"))
	}
	return lines, err
}

func (b *bundleSettings) addCluster(ctx context.Context, w *bundle.Writer) {
	ctx, cancel := context.WithTimeout(ctx, examinePatience+b.patience)
	defer cancel()
	client, _, err := b.client(ctx)
	var status api.Status
	if err == nil {
		defer client.Close()
		status, err = client.Status(ctx)
	}
	if err != nil {
		w.Text("cluster/", nil, err)
		return
	}
	w.JSON("cluster/status.json", status, nil)
	metrics, err := client.Metrics(ctx)
	w.Text("cluster/metrics.txt", metrics, err)

	var silence error // of the leader, which is waited for once
	add := func(name string, ask func() (any, error)) {
		document, err := any(nil), silence
		if err == nil {
			document, err = ask()
		}
		if w.JSON("cluster/"+name+".json", document, err); errors.Is(err, api.ErrNoAnswer) {
			silence = err
		}
	}
	add("hosts", func() (any, error) { return client.Hosts(ctx) })
	add("migrations", func() (any, error) { return client.Migrations(ctx, api.Filter{}) })
	add("addresses", func() (any, error) { return client.Addresses(ctx) })
	add("policies", func() (any, error) { return client.Policies(ctx) })
	add("hooks", func() (any, error) { return client.Hooks(ctx) })
	add("deliveries", func() (any, error) { return client.Deliveries(ctx, "", "", 100) })
	add("balancing", func() (any, error) { return client.Balancing(ctx) })
	add("limits", func() (any, error) { return client.Limits(ctx) })
	add("drains", func() (any, error) { return client.Drains(ctx) })
}
