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
		Short: "Keep a running process in a file",
		Long: `Writes a process, and all below it, into a file that "migratectl restore" makes
processes of, here or on another host, as often as you like.

The process goes on, unless --stop is given: it stands still only for a moment, as
for a move, whatever the size of the file. With --stop it ends when the file is
complete and on its disk, and not before.

The file holds all of its memory, passwords and keys too: only you may read it.
What lies in files is not in it: they have to be as they were when it is restored.
Connections with others stay with the process; a copy finds them reset.

Exit code 2 means that it cannot be kept, and nothing was touched; 3 that it was
given up: the process runs as before, and there is no new file.`,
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
				return errors.New("--stdio is refuse or detach: there is nobody in a file to relay to")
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
	flags.StringVar(&out, "out", "", "the `FILE` to write; one that is there is replaced when the new one is complete")
	flags.BoolVar(&take.Stop, "stop", false, "end the process when the file is complete")
	flags.StringVar((*string)(&compress), "compress", string(compress), "`CODEC`: none, s2 (fast) or zstd (small)")
	flags.StringVar((*string)(&take.Options.Stdio), "stdio", string(migrate.StdioRefuse), "`HOW` standard streams are kept that lead to others: refuse, or detach, which has a log instead")
	addSockets(cmd, &take.Options)
	flags.BoolVar(&take.Options.AllowDegraded, "allow-degraded", false, "accept what cannot be restored as it was")
	_ = cmd.MarkFlagRequired("out")
	return cmd
}

// A part is a file that is not complete yet, and has a name that says so.
type part struct {
	*os.File
	path string // that it is to have
}

func newPart(path string) (*part, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is there, and is no file that could be replaced", path)
	}
	// Nobody else may read it, and nobody's link is followed.
	file, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".part-")
	return &part{file, path}, err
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
	err := errors.Join(p.Sync(), p.Close())
	if err == nil {
		err = os.Rename(p.Name(), p.path)
	}
	if err != nil {
		return err
	}
	p.File = nil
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

var errNotSent = errors.New("the file was not sent to its end")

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
			return r, fmt.Errorf("listening to the agent: %w", err)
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
			d.show(r)
		default:
			return r, fmt.Errorf("the agent says %d, which this program does not know", word)
		}
	}
	return r, nil
}

// failed says what has become of a checkpoint of which no last word was heard.
func (k *keeper) failed(ctx context.Context, take checkpoint.Take, err error) error {
	if ctx.Err() != nil {
		err = errors.New("interrupted")
	}
	switch {
	case k.said && take.Stop:
		return &exitError{exitUndecided, fmt.Errorf("%w; %s is complete, and whether process %d has ended \"migratectl ps\" tells", err, k.file.path, take.PID)}
	case k.said:
		return &exitError{exitDone, fmt.Errorf("%w; %s is complete all the same", err, k.file.path)}
	}
	return &exitError{exitAborted, fmt.Errorf("%w; there is no new file, and process %d runs on", err, take.PID)}
}

func summarizeCheckpoint(w io.Writer, r migrate.Report, stopped bool) {
	if r.State != migrate.StateDone {
		return // an error, and printed as one
	}
	then := fmt.Sprintf("it stood still for %s, and runs on", duration(r.DowntimeMS))
	if r.Ended || stopped {
		then = "it has ended"
	}
	fmt.Fprintf(w, "Kept %s of %s in %s (%s) in %s; %s.\n", name(r), r.From, r.To, size(r.WireBytes), duration(r.TotalMS), then)
	if r.Reason != "" {
		fmt.Fprintln(w, "warning:", oneLine(r.Reason))
	}
	warnings(w, r.Warnings)
}
