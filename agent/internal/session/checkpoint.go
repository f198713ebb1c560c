package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/checkpoint/standin"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/pageserver"
)

const (
	// spoolDir holds a process's memory while its checkpoint is written. /tmp may be in memory.
	spoolDir         = "/var/tmp"
	progressInterval = 250 * time.Millisecond
	// clientTimeout bounds the wait for the client to take a part of the file, or to sync it. The process may be frozen meanwhile.
	clientTimeout = 2 * time.Minute
)

// A checkpointer is a source whose destination is a recorder in this agent.
type checkpointer struct {
	*outgoing
	recorder  *standin.Recorder
	recording sync.WaitGroup
	progress  chan migrate.Progress
	promised  chan struct{} // closed when the process stays frozen until the file is saved
	cancel    context.CancelCauseFunc
}

// checkpoint writes a checkpoint to the client:
//
//  1. Preflight.
//  2. The source's half of a migration, to a recorder. The process resumes as after a rehearsal, or is promised if it is to stop.
//  3. The file goes to the client, which confirms that it is saved.
//  4. Only then is the process killed, if it is to stop.
func (t *Table) checkpoint(ctx context.Context, talk *checkpoint.Talk, order *checkpoint.Take, r *migrate.Report) error {
	order.Options.Rehearse = !order.Stop
	order.Options.CarryFiles, order.Options.CarryDirectories = migrate.CarryNone, nil // the restoring host must have them
	r.PID, r.From, r.Options = order.PID, t.Host, order.Options
	codec, err := fileCodec(&order.Options)
	if err != nil {
		return err
	}
	in, err := t.inspect(ctx, engine.SourceConfig{PID: order.PID, Options: order.Options, Checkpoint: true}, "")
	if err != nil {
		return err
	}
	if r.Warnings = append(r.Warnings, in.Warnings...); len(in.Tree) > 0 {
		r.Command = in.Tree[0].Command
	}
	if len(in.Blockers) == 0 {
		in.Blockers = checkSpool(in.Inventory)
	}
	if len(in.Blockers) > 0 {
		return refuse(r, in.Blockers...)
	}
	c, err := t.startCheckpoint(ctx, r.ID, order)
	if err != nil {
		return err
	}
	// The process must not wait for a client that hangs.
	ctx, c.cancel = context.WithCancelCause(ctx)
	defer c.cancel(nil)
	unhook := context.AfterFunc(ctx, func() { c.decide(migrate.DecisionAbort, context.Cause(ctx).Error(), 0) })
	if err = c.follow(ctx, talk, r); err == nil {
		err = c.write(ctx, talk, r, codec)
	}
	if !unhook() {
		err = context.Cause(ctx)
	} else if err == nil && order.Stop {
		err = c.commitStandalone()
	}
	if err != nil {
		c.decide(migrate.DecisionAbort, err.Error(), 0)
	}
	return cmp.Or(c.end(r), err)
}

// checkSpool reports a lack of space for the memory of a tree.
func checkSpool(m *image.Image) []migrate.Finding {
	var st unix.Statfs_t
	if m == nil || unix.Statfs(spoolDir, &st) != nil { // writing reports the cause
		return nil
	}
	if free, needed := st.Bavail*uint64(st.Bsize), m.Held(); needed > free {
		return []migrate.Finding{migrate.Findingf(migrate.CodeMemory, "free space in that directory",
			"the checkpoint needs %d MiB of temporary space, but only %d MiB are free in %s", needed>>20, free>>20, spoolDir)}
	}
	return nil
}

// fileCodec defaults to zstd. A choice by measurement would not compress at all for a fast disk.
func fileCodec(o *migrate.Options) (pageserver.Codec, error) {
	if err := o.Validate(); err != nil || o.Compress == "" || o.Compress == migrate.CompressAuto {
		return pageserver.Zstd, err
	}
	return pageserver.ParseCodec(string(o.Compress))
}

func (t *Table) startCheckpoint(ctx context.Context, id string, order *checkpoint.Take) (*checkpointer, error) {
	recorder, err := standin.NewRecorder(spoolDir)
	if err != nil {
		return nil, err
	}
	d := StartRequest{Attempt: Attempt{id, 1}, PID: order.PID, Options: order.Options.WithDefaults()}
	d.Options.Compress = migrate.CompressNone // the stream stays in this process
	c := &checkpointer{outgoing: t.newOutgoing(d, entry{Standalone: true}), recorder: recorder, progress: make(chan migrate.Progress, 1), promised: make(chan struct{})}
	c.config.Checkpoint, c.connect, c.events = true, c.connectRecorder, c
	unlock, err := t.locks.acquire(ctx, order.PID)
	if err == nil {
		err = t.admitStandalone(ctx, c.session, c.begin)
		unlock()
	}
	if err != nil {
		return nil, errors.Join(err, recorder.Close())
	}
	return c, nil
}

func (c *checkpointer) connectRecorder(context.Context) (net.Conn, error) {
	here, there := net.Pipe()
	c.recording.Go(func() {
		defer there.Close()
		_ = c.recorder.Record(c.table.Alive, there, func() {}) // the source receives the error
	})
	return here, nil
}

// Progress and Promise replace two of outgoing's events.
func (c *checkpointer) Progress(p migrate.Progress) {
	select {
	case c.progress <- p:
	default:
	}
}

func (c *checkpointer) Promise(m migrate.Measured) error {
	err := c.outgoing.Promise(m)
	if err == nil {
		close(c.promised)
	}
	return err
}

// follow sends progress to the client until everything is recorded.
func (c *checkpointer) follow(ctx context.Context, talk *checkpoint.Talk, r *migrate.Report) error {
	for {
		select {
		case p := <-c.progress:
			r.State, r.Progress = migrate.StatePrecopy, &p
			if err := talk.SayJSON(checkpoint.WordReport, r); err != nil {
				return err
			}
		case <-c.promised:
			return nil
		case <-c.over.done:
			if e := c.state(); !e.Rehearsed {
				r.Blockers = append(r.Blockers, e.Blockers...)
				return errors.New(e.Reason)
			}
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// write sends the file, and returns when the client has saved it.
func (c *checkpointer) write(ctx context.Context, talk *checkpoint.Talk, r *migrate.Report, codec pageserver.Codec) error {
	stop := daemon.Repeat(progressInterval, func() {
		written, pages := c.recorder.Progress()
		now := *r
		now.State, now.Progress = migrate.StatePrepared, &migrate.Progress{RoundPages: pages, RoundSent: written.Pages, Bytes: written.Bytes, WireBytes: written.WireBytes}
		_ = talk.SayJSON(checkpoint.WordReport, now) // if this fails, so does the file
	})
	meter := &writeMeter{idle: time.AfterFunc(clientTimeout, func() {
		c.cancel(fmt.Errorf("the client receiving the checkpoint has not responded for %v", clientTimeout))
	})}
	defer meter.idle.Stop()
	about := checkpoint.About{Program: c.table.config.Version, Taken: time.Now(), Host: r.From, PID: r.PID, Command: r.Command}
	err := c.recorder.Write(ctx, io.MultiWriter(talk.Data(), meter), about, codec, c.table.config.Credentials.Signer())
	if stop(); err != nil {
		return err
	}
	r.WireBytes = meter.bytes
	return talk.HearKept()
}

// A writeMeter counts bytes, and postpones the client's timeout.
type writeMeter struct {
	bytes uint64
	idle  *time.Timer
}

func (m *writeMeter) Write(p []byte) (int, error) {
	m.bytes += uint64(len(p))
	m.idle.Reset(clientTimeout)
	return len(p), nil
}

// end waits for the session, and completes the report.
func (c *checkpointer) end(r *migrate.Report) error {
	err := c.awaitStandalone()
	c.recording.Wait()
	if err := c.recorder.Close(); err != nil {
		c.log.Warn("failed to close the checkpoint recorder", logline.KeyError, err)
	}
	e := c.state()
	r.State, r.Reason, r.Progress = migrate.StateDone, e.Lost, nil
	r.Rounds, r.Bytes, r.DowntimeMS = append(r.Rounds, e.Measured.Rounds...), e.Measured.Bytes, e.DowntimeMS
	maps.Copy(r.PhasesMS, e.Measured.PhasesMS)
	maps.Copy(r.PhasesMS, e.PhasesMS)
	r.SplitStops()
	r.Ended = e.Outcome == migrate.OutcomeKilled || e.Outcome == migrate.OutcomeEnded
	c.forgetIfOver()
	return err
}
