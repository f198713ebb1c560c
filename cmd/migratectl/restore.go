package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
)

func newRestore(s *settings) *cobra.Command {
	var (
		ignored []string
		bring   checkpoint.Bring
		host    string
	)
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore a process from a checkpoint file",
		Long: `Restores a process tree from a checkpoint, with its PIDs, memory, threads and open files,
and prints the PID of the root process. A checkpoint can be restored repeatedly, on any
host with a compatible CPU.

The PIDs must be free on the host. --pids private uses a new PID namespace instead, so
several copies can run side by side; the printed PID is then the host PID. Stop the
original first if both would write to the same files. Files that the process had open
must exist unchanged, except that logs may have grown. External TCP connections cannot
be restored; --drop-connections resets them.

Checkpoints are signed by the agent that wrote them. A modified file, or one from another
cluster, is refused without --unverified. A checkpoint can run any code as root, and any
agent can sign one: if others can write to the file, use --from to require a signer.

The whole file is verified first. Exit code 2 means that it is corrupt, has an unsupported
version or has blockers, and nothing was created. Exit code 3 means that the restore
failed later and was rolled back. Exit code 6 means that the process runs, but a step that
cannot be rolled back failed; the PID is still printed.`,
		Example: `  migratectl restore count.checkpoint
  migratectl restore count.checkpoint --host host-b
  pid=$(migratectl restore server.checkpoint --drop-connections)`,
		Args: one("FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			bring.IgnoreCPUFeatures = strings.Join(ignored, ",")
			if err := (migrate.Options{PIDs: bring.PIDs, IgnoreCPUFeatures: ignored}).Validate(); err != nil {
				return err
			}
			file, err := os.Open(args[0])
			if err != nil {
				return err
			}
			defer file.Close()
			about, err := verify(file)
			if err != nil {
				return err
			}
			if about.unreadable != nil {
				return s.finishRestore(cmd, migrate.Report{
					State: migrate.StateRefused, From: args[0], Settled: true, Warnings: []migrate.Finding{},
					Blockers: []migrate.Finding{migrate.Findingf(migrate.CodeUnreadable, "", "%s: %v", args[0], about.unreadable)},
				})
			}
			client, target, err := s.client(cmd.Context())
			if err != nil {
				return err
			}
			defer client.Close()
			if host, err = target.host(host, "--host"); err != nil {
				return err
			}
			conn, err := client.Talk(cmd.Context(), host)
			if err != nil {
				return refused(err)
			}
			defer conn.Close()
			shown := migrate.Report{ID: "restore", PID: about.PID, Command: about.Command, From: args[0], To: cmp.Or(host, "this host"), State: "SENDING"}
			r, err := restore(checkpoint.NewTalk(conn), bring, file, newDisplay(cmd.ErrOrStderr(), s.json), shown)
			if err != nil {
				return restoreLost(cmd.Context(), about.PID, err)
			}
			r.From = args[0]
			return s.finishRestore(cmd, r)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&host, "host", "", "`HOST` to restore on (default: this host; required outside a cluster host)")
	addIgnoreCPUFeatures(cmd, &ignored)
	addPIDs(cmd, &bring.PIDs)
	flags.BoolVar(&bring.DropConnections, "drop-connections", false, "reset the process's external TCP connections")
	flags.StringVar(&bring.From, "from", "", "require the file to be signed by the agent on this `HOST`")
	flags.BoolVar(&bring.Unverified, "unverified", false, "accept a file not signed by an agent of this cluster (its author can run any code as root)")
	bring.Accept = new(migrate.Consent)
	addConsent(cmd, bring.Accept, &bring.AllowDegraded)
	cmd.MarkFlagsMutuallyExclusive("from", "unverified")
	return cmd
}

// kept is what a file says of its process, or why that cannot be restored.
type kept struct {
	checkpoint.About
	unreadable error
}

// verify reads all of a file, and goes back to its beginning. An error is one of reading.
func verify(file *os.File) (kept, error) {
	about, err := checkpoint.Verify(file)
	if errors.Is(err, checkpoint.ErrDamaged) || errors.Is(err, checkpoint.ErrForeign) || errors.Is(err, errors.ErrUnsupported) {
		return kept{unreadable: err}, nil
	}
	if err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	return kept{About: about}, err
}

// restore sends an agent the file and returns its last word. What is shown meanwhile is about shown.
func restore(talk *checkpoint.Talk, bring checkpoint.Bring, file *os.File, d display, shown migrate.Report) (r migrate.Report, err error) {
	defer d.end()
	info, err := file.Stat()
	if err == nil {
		err = talk.SayJSON(checkpoint.WordOrder, checkpoint.Order{Restore: &bring})
	}
	if err != nil {
		return r, err
	}
	var sent atomic.Uint64
	go func() {
		_, _ = io.Copy(talk.Data(), io.TeeReader(file, counting{&sent})) // the agent tells what it lacks
	}()
	last := make(chan error, 1)
	go func() {
		word, payload, err := talk.Hear()
		if err == nil && word != checkpoint.WordReport {
			err = fmt.Errorf("unexpected message type %d from the agent", word)
		}
		if err == nil {
			r, err = reportOf(payload)
		}
		last <- err
	}()
	const every = 250 * time.Millisecond
	ticker := time.NewTicker(every)
	defer ticker.Stop()
	for before := uint64(0); ; {
		select {
		case err := <-last:
			return r, err
		case <-ticker.C:
			now := sent.Load()
			shown.Progress = &migrate.Progress{
				RoundPages: uint64(info.Size())/pageBytes + 1, RoundSent: now / pageBytes, Bytes: now, RateBytes: float64(now-before) / every.Seconds(),
			}
			d.show(shown)
			before = now
		}
	}
}

// pageBytes is how much of a file is shown as a page.
const pageBytes = 4096

// counting adds up what is written to it.
type counting struct{ sum *atomic.Uint64 }

func (c counting) Write(p []byte) (int, error) {
	c.sum.Add(uint64(len(p)))
	return len(p), nil
}

// reportOf reads what an agent has said.
func reportOf(payload []byte) (r migrate.Report, err error) {
	if err := json.Unmarshal(payload, &r); err != nil {
		return r, fmt.Errorf("decoding the agent's report: %w", err)
	}
	// These are printed as they are, and no coordinator has looked at them.
	r.ID, r.From, r.To, r.State = oneLine(r.ID), oneLine(r.From), oneLine(r.To), migrate.State(oneLine(string(r.State)))
	return r, nil
}

// restoreLost says what is known of a restore of which no last word was heard.
func restoreLost(ctx context.Context, pid int, err error) error {
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}
	return &exitError{exitUndecided, fmt.Errorf("%w; use \"migratectl ps\" to see whether process %d was restored", err, pid)}
}

// finishRestore prints what has become of it: of one that runs the PID, and the rest on standard error.
func (s *settings) finishRestore(cmd *cobra.Command, r migrate.Report) error {
	r.Incomplete = incomplete(r)
	if r.State == migrate.StateDone && !s.json {
		explainRestore(cmd.ErrOrStderr(), r)
	}
	err := s.output(cmd).write(r, func(w io.Writer) {
		if r.State == migrate.StateDone {
			fmt.Fprintln(w, cmp.Or(r.ToPID, r.PID))
		}
	})
	switch {
	case err != nil:
		return err
	case r.State == migrate.StateDone:
		return outcome(r)
	case r.State == migrate.StateRefused:
		return &exitError{exitRefused, fmt.Errorf("refused: %s", formatBlockers(r.Blockers, false))}
	}
	return &exitError{exitAborted, fmt.Errorf("%s: %s; the restore on %s was rolled back", strings.ToLower(string(r.State)), oneLine(r.Reason), r.To)}
}

// explainRestore says on standard error what is not the PID.
func explainRestore(w io.Writer, r migrate.Report) {
	verb := "Restored"
	if r.Incomplete {
		verb = "Incompletely restored"
	}
	fmt.Fprintf(w, "%s %s on %s in %s.\n", verb, name(r), r.To, duration(r.TotalMS))
	if r.Reason != "" {
		fmt.Fprintln(w, "warning:", oneLine(r.Reason))
	}
	warnings(w, r.Warnings)
}
