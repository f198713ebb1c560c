package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
)

func newCheckpoint(s *settings) *cobra.Command {
	var (
		take     checkpoint.Take
		from     string
		out      string
		compress = migrate.CompressZstd
	)
	cmd := &cobra.Command{
		Use:   "checkpoint PID --out FILE",
		Short: "Save a running process to a file",
		Long: `Saves a process and its descendants to a file. "migratectl restore" can restore the
file any number of times, on this host or another.

The process is frozen briefly, as in a migration, and then keeps running. With --stop,
it is terminated once the file is complete and synced to disk.

A checkpoint contains the process's memory, including passwords and keys, and is
created with mode 0600. It does not contain the files that the process uses: they must
be unchanged at restore time. External connections stay with the original process and
are reset in a restored copy.

Exit code 2 means that the checkpoint was refused and nothing was changed. Exit code 3
means that it was aborted: the process keeps running and no file is written.`,
		Example: `  migratectl checkpoint 4711 --out count.checkpoint
  migratectl checkpoint 4711 --out count.checkpoint --stop
  migratectl restore count.checkpoint --host host-b`,
		Args: one("PID"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if take.PID, err = parsePID(args[0]); err != nil {
				return err
			}
			take.Options.Compress = compress
			if take.Options.Stdio == migrate.StdioRelay {
				return errors.New("--stdio must be refuse or detach: a checkpoint cannot relay streams")
			}
			if err := take.Options.Validate(); err != nil {
				return err
			}
			client, target, err := s.client(cmd.Context())
			if err != nil {
				return err
			}
			defer client.Close()
			if from, err = target.source(from); err != nil {
				return err
			}
			file, err := newPart(out)
			if err != nil {
				return err
			}
			defer file.discard()
			conn, err := client.Talk(cmd.Context(), from)
			if err != nil {
				return refused(err)
			}
			defer conn.Close()
			k := &keeper{talk: checkpoint.NewTalk(conn), hangUp: conn.Close, file: file}
			r, err := k.keep(take, newDisplay(cmd.ErrOrStderr(), s.json))
			if file.replaced {
				fmt.Fprintf(cmd.ErrOrStderr(), "Replaced the existing file %s.\n", out)
			}
			if err != nil {
				return k.failed(cmd.Context(), take, err)
			}
			r.To = out
			if err := s.output(cmd).write(r, func(w io.Writer) { summarizeCheckpoint(w, r, take.Stop) }); err != nil {
				return err
			}
			return outcome(r)
		},
	}
	addFrom(cmd, &from)
	flags := cmd.Flags()
	flags.StringVar(&out, "out", "", "output `FILE`; an existing file is replaced once the new one is complete")
	flags.BoolVar(&take.Stop, "stop", false, "terminate the process once the file is complete")
	flags.StringVar((*string)(&compress), "compress", string(compress), "compression `CODEC`: none, s2 (faster) or zstd (smaller)")
	flags.StringVar((*string)(&take.Options.Stdio), "stdio", string(migrate.StdioRefuse), "`MODE` for standard streams connected outside the process tree: refuse, or detach to redirect output to a log")
	addSockets(cmd, &take.Options)
	addConsent(cmd, &take.Options.Accept, &take.Options.AllowDegraded)
	_ = cmd.MarkFlagRequired("out")
	return cmd
}

// A part is a file that is not complete yet, and has a name that says so.
type part struct {
	*os.File
	path     string // that it is to have
	replaced bool   // keep overwrote a file
}

func newPart(path string) (*part, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s exists and is not a regular file; choose another path with --out", path)
	}
	// Nobody else may read it, and nobody's link is followed.
	file, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".part-")
	return &part{File: file, path: path}, err
}

// discard removes what was not kept.
func (p *part) discard() {
	if p.File != nil {
		p.Close()
		_ = os.Remove(p.Name()) // nothing depends on it
	}
}

// keep puts the complete file in its place, and returns when it is on its disk.
func (p *part) keep() error {
	_, missing := os.Lstat(p.path)
	err := errors.Join(p.Sync(), p.Close())
	if err == nil {
		err = os.Rename(p.Name(), p.path)
	}
	if err != nil {
		return err
	}
	p.File, p.replaced = nil, missing == nil
	dir, err := os.Open(filepath.Dir(p.path))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// A keeper writes down what an agent sends.
type keeper struct {
	talk   *checkpoint.Talk
	hangUp func() error
	file   *part
	said   bool // that the file is kept
}

// keep asks for a checkpoint and returns the agent's last word.
func (k *keeper) keep(take checkpoint.Take, d display) (migrate.Report, error) {
	defer d.end()
	if err := k.talk.SayJSON(checkpoint.WordOrder, checkpoint.Order{Checkpoint: &take}); err != nil {
		return migrate.Report{}, err
	}
	in, out := io.Pipe()
	written := make(chan error, 1)
	go func() {
		err := k.write(in)
		if err != nil {
			_ = k.hangUp() // nobody is to wait for it
		}
		in.CloseWithError(err)
		written <- err
	}()
	r, err := k.hear(out, d)
	out.CloseWithError(errNotSent) // there is no more to come
	// An agent's word that all went well is worth nothing without the file.
	if failed := <-written; failed != nil && (!errors.Is(failed, errNotSent) || err == nil && outcome(r) == nil) {
		return r, failed
	}
	return r, err
}

var errNotSent = errors.New("the checkpoint transfer is incomplete")

// write checks what comes, and keeps it when it is complete.
func (k *keeper) write(in io.Reader) error {
	file, err := checkpoint.NewReader(io.TeeReader(in, k.file))
	if err == nil {
		_, err = io.Copy(io.Discard, file)
	}
	if err == nil {
		err = k.file.keep()
	}
	if err != nil {
		return fmt.Errorf("writing %s: %w", k.file.path, err)
	}
	k.said = true
	return k.talk.Say(checkpoint.WordKept, nil)
}

// hear takes what the agent says to its last word.
func (k *keeper) hear(file io.Writer, d display) (r migrate.Report, err error) {
	for !r.Settled {
		word, payload, err := k.talk.Hear()
		if err != nil {
			return r, fmt.Errorf("reading from the agent: %w", err)
		}
		switch word {
		case checkpoint.WordData:
			if _, err := file.Write(payload); err != nil {
				return r, err
			}
		case checkpoint.WordReport:
			if r, err = reportOf(payload); err != nil {
				return r, err
			}
			r.To = k.file.path // the agent does not know the path
			d.show(checkpointProgress(r, k.file.path))
		default:
			return r, fmt.Errorf("unexpected message type %d from the agent", word)
		}
	}
	return r, nil
}

// checkpointProgress adapts an agent's report, which is worded as a migration's, for display.
func checkpointProgress(r migrate.Report, path string) migrate.Report {
	r.To = path
	if r.State == migrate.StatePrepared {
		r.State = "WRITING"
	}
	return r
}

// failed says what has become of a checkpoint of which no last word was heard.
func (k *keeper) failed(ctx context.Context, take checkpoint.Take, err error) error {
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}
	switch {
	case k.said && take.Stop:
		return &exitError{exitUndecided, fmt.Errorf("%w; %s is complete; use \"migratectl ps\" to see whether process %d has exited", err, k.file.path, take.PID)}
	case k.said:
		return &exitError{exitDone, fmt.Errorf("%w; %s is nevertheless complete", err, k.file.path)}
	}
	return &exitError{exitAborted, fmt.Errorf("%w; no file was written, and process %d is still running", err, take.PID)}
}

func summarizeCheckpoint(w io.Writer, r migrate.Report, stopped bool) {
	if r.State != migrate.StateDone {
		return // an error, and printed as one
	}
	then := fmt.Sprintf("it was frozen for %s and is still running", duration(r.DowntimeMS))
	if r.Ended || stopped {
		then = "it has exited"
	}
	fmt.Fprintf(w, "Saved %s on %s to %s (%s) in %s; %s.\n", name(r), r.From, r.To, size(r.WireBytes), duration(r.TotalMS), then)
	if r.Reason != "" {
		fmt.Fprintln(w, "warning:", oneLine(r.Reason))
	}
	warnings(w, r.Warnings)
}
