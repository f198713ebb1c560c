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
		bring checkpoint.Bring
		host  string
	)
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Make a process of a file that \"checkpoint\" has written",
		Long: `Makes processes of a checkpoint, with the PIDs, memory, threads and open files that
they had, and has them go on from there. It prints the PID of the first one.

The file stays, and can be restored again, on any host with the same kind of processor.
The PIDs have to be free there, unless --pids private gives it a namespace of its own:
so several copies run side by side, and what is printed is the host's PID of this one. End the original first if both would
write to the same files. Files that the process had open must be there, as they were; a log may have grown. TCP connections with
others are not restored: with --drop-connections the process finds them reset.

The agent that has written a file has signed it. One of another cluster, or one that somebody
has changed, is refused without --unverified. Any agent can sign, and have a file run anything as
root: where others can write to the file's place, say --from which host it has to be.

All of the file is checked first. Exit code 2 means that it is damaged or of another
version, or that something stands in the way, and nothing was made; 3 that it failed
later, and nothing is left.`,
		Example: `  migratectl restore count.checkpoint
  migratectl restore count.checkpoint --host host-b
  pid=$(migratectl restore server.checkpoint --drop-connections)`,
		Args: one("FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := (migrate.Options{PIDs: bring.PIDs}).Validate(); err != nil {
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
	flags.StringVar(&host, "host", "", "the `HOST` to run it on (default this host; needed outside of it)")
	addPIDs(cmd, &bring.PIDs)
	flags.BoolVar(&bring.DropConnections, "drop-connections", false, "have the process find its TCP connections with others reset")
	flags.StringVar(&bring.From, "from", "", "accept only a file that the agent of this `HOST` has signed")
	flags.BoolVar(&bring.Unverified, "unverified", false, "accept a file that no agent of this cluster has signed: who has written it can run anything as root")
	flags.BoolVar(&bring.AllowDegraded, "allow-degraded", false, "accept what cannot be restored as it was, and files that it writes and that have changed")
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
			err = fmt.Errorf("the agent says %d, which this program does not know", word)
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
		return r, fmt.Errorf("reading what the agent says: %w", err)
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
	return &exitError{exitUndecided, fmt.Errorf("%w; whether process %d runs there \"migratectl ps\" tells", err, pid)}
}

// finishRestore prints what has become of it: of one that runs the PID, and the rest on standard error.
func (s *settings) finishRestore(cmd *cobra.Command, r migrate.Report) error {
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
		return nil
	case r.State == migrate.StateRefused:
		return &exitError{exitRefused, fmt.Errorf("refused: %s", oneEach(r.Blockers))}
	}
	return &exitError{exitAborted, fmt.Errorf("%s: %s; nothing is left of it on %s", strings.ToLower(string(r.State)), oneLine(r.Reason), r.To)}
}

// explainRestore says on standard error what is not the PID.
func explainRestore(w io.Writer, r migrate.Report) {
	fmt.Fprintf(w, "Restored %s on %s in %s.\n", name(r), r.To, duration(r.TotalMS))
	if r.Reason != "" {
		fmt.Fprintln(w, "warning:", oneLine(r.Reason))
	}
	warnings(w, r.Warnings)
}
