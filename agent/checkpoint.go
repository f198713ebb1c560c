package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/checkpoint/standin"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/pageserver"
)

// spoolDir is where the memory of a process lies while its file is written: not in memory, as /tmp may be.
const spoolDir = "/var/tmp"

// tellEvery is how often it is told how far the file is.
const tellEvery = 250 * time.Millisecond

// A checkpointing is a source whose destination is a recorder.
type checkpointing struct {
	outgoing
	recorder  *standin.Recorder
	recording sync.WaitGroup
	latest    chan migrate.Progress // what nobody has looked at yet
	promises  chan struct{}         // closed when the process stands still until the file is kept
	giveUp    context.CancelCauseFunc
}

// checkpoint takes one of a process:
//
//  1. preflight;
//  2. the source's half of a migration, to a recorder. The process goes on, as after a rehearsal,
//     or is promised, if it is to end;
//  3. the file is written to whoever wants it, who says that it is kept;
//  4. only then the process ends, if it is to.
func (a *Agent) checkpoint(ctx context.Context, talk *checkpoint.Talk, order *checkpoint.Take) migrate.Report {
	r := newReport("checkpoint")
	order.Options.Rehearse = !order.Stop
	order.Options.CarryFiles, order.Options.CarryDirectories = migrate.CarryNone, nil // who restores it has to have them
	r.PID, r.From, r.Options = order.PID, a.config.Host, order.Options
	codec, err := codecOf(&order.Options)
	if err != nil {
		abort(&r, err.Error())
		return r
	}
	look, err := a.inspect(ctx, SourceConfig{PID: order.PID, Options: order.Options, Checkpoint: true}, "")
	if err != nil {
		abort(&r, err.Error())
		return r
	}
	if r.Warnings = append(r.Warnings, look.Warnings...); len(look.Tree) > 0 {
		r.Command = look.Tree[0].Command
	}
	if len(look.Blockers) > 0 {
		refuse(&r, look.Blockers...)
		return r
	}
	if short := checkSpool(look.Inventory); short != nil {
		refuse(&r, *short)
		return r
	}
	c, err := a.newCheckpointing(ctx, &r, order)
	if err != nil {
		abort(&r, err.Error())
		return r
	}
	// Whoever takes the file may hang: the process does not wait for him.
	ctx, c.giveUp = context.WithCancelCause(ctx)
	defer c.giveUp(nil)
	takes := context.AfterFunc(ctx, func() { c.hear(migrate.DecisionAbort, context.Cause(ctx).Error(), 0) })
	err = c.follow(ctx, talk, &r)
	if err == nil {
		about := checkpoint.About{Program: a.config.Version, Taken: time.Now(), Host: r.From, PID: r.PID, Command: r.Command}
		err = c.write(ctx, talk, &r, about, codec)
	}
	if !takes() {
		err = context.Cause(ctx)
	} else if err == nil && order.Stop {
		err = c.commitAlone()
	}
	if err != nil {
		c.hear(migrate.DecisionAbort, err.Error(), 0)
	}
	c.end(&r, err)
	return r
}

// checkSpool looks whether there is room for the memory of a tree.
func checkSpool(m *image.Image) *migrate.Finding {
	var fs unix.Statfs_t
	if m == nil || unix.Statfs(spoolDir, &fs) != nil {
		return nil // then writing says why
	}
	left := fs.Bavail * uint64(fs.Bsize)
	needed := m.Held()
	if needed <= left {
		return nil
	}
	f := migrate.Findingf(migrate.CodeMemory, "free space in that directory", "the checkpoint needs %d MiB of temporary space, but only %d MiB are free in %s", needed>>20, left>>20, spoolDir)
	return &f
}

// codecOf is how a file is written: well, unless another way is wanted. Choosing by measurement would choose not to
// compress at all where the disk is fast.
func codecOf(o *migrate.Options) (pageserver.Codec, error) {
	if err := o.Validate(); err != nil {
		return 0, err
	}
	if o.Compress == "" || o.Compress == migrate.CompressAuto {
		return pageserver.Zstd, nil
	}
	return pageserver.ParseCodec(string(o.Compress))
}

// newCheckpointing starts the source's half.
func (a *Agent) newCheckpointing(ctx context.Context, r *migrate.Report, order *checkpoint.Take) (*checkpointing, error) {
	recorder, err := standin.NewRecorder(spoolDir)
	if err != nil {
		return nil, err
	}
	options := order.Options.WithDefaults()
	options.Compress = migrate.CompressNone // it does not go far
	s := a.newSession(entry{Migration: r.ID, Epoch: 1, Side: migrate.SideSource, PIDs: []int{r.PID}, Phase: phaseRunning, Alone: true})
	c := &checkpointing{
		outgoing: outgoing{session: s, config: SourceConfig{
			Migration: r.ID, Epoch: 1, PID: r.PID, Options: options, Checkpoint: true, Live: a.live, Save: s.save,
		}},
		recorder: recorder, latest: make(chan migrate.Progress, 1), promises: make(chan struct{}),
	}
	c.connect, c.events = c.record, c
	free, err := a.looks.claim(ctx, r.PID)
	if err == nil {
		err = a.admitAlone(ctx, s, c.begin)
		free()
	}
	if err != nil {
		return nil, errors.Join(err, recorder.Close())
	}
	return c, nil
}

// record connects to the recorder.
func (c *checkpointing) record() net.Conn {
	here, there := net.Pipe()
	c.recording.Go(func() {
		defer there.Close()
		_ = c.recorder.Record(c.agent.alive, there, func() {}) // the source has heard why
	})
	return here
}

// Progress is called by the engine.
func (c *checkpointing) Progress(p migrate.Progress) {
	select {
	case c.latest <- p:
	default:
	}
}

// Promise is called by the engine.
func (c *checkpointing) Promise(m migrate.Measured) error {
	err := c.outgoing.Promise(m)
	if err == nil {
		close(c.promises)
	}
	return err
}

// follow tells how it goes until all is recorded.
func (c *checkpointing) follow(ctx context.Context, talk *checkpoint.Talk, r *migrate.Report) error {
	for {
		select {
		case p := <-c.latest:
			r.State, r.Progress = migrate.StatePrecopy, &p
			if err := talk.SayJSON(checkpoint.WordReport, r); err != nil {
				return err
			}
		case <-c.promises:
			return nil
		case <-c.over:
			if e := c.is(); !e.Rehearsed {
				r.Blockers = append(r.Blockers, e.Blockers...)
				return errors.New(e.Reason)
			}
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// write writes the file, and returns when it is kept.
func (c *checkpointing) write(ctx context.Context, talk *checkpoint.Talk, r *migrate.Report, about checkpoint.About, codec pageserver.Codec) error {
	stop := repeatedly(tellEvery, func() {
		written, pages := c.recorder.Progress()
		now := *r
		now.State, now.Progress = migrate.StatePrepared, &migrate.Progress{RoundPages: pages, RoundSent: written.Pages, Bytes: written.Bytes, WireBytes: written.WireBytes}
		_ = talk.SayJSON(checkpoint.WordReport, now) // if it fails, so does the file
	})
	idle := time.AfterFunc(keeping, func() { c.giveUp(fmt.Errorf("the client receiving the checkpoint has not responded for %v", keeping)) })
	defer idle.Stop()
	taken := &taking{idle: idle}
	err := c.recorder.Write(ctx, io.MultiWriter(talk.Data(), taken), about, codec, c.agent.config.Credentials.Signer())
	stop()
	if err != nil {
		return err
	}
	r.WireBytes = taken.bytes
	return talk.HearKept()
}

// keeping is how long a part of the file, and its way to a disk, may take: a process that is to end stands still meanwhile.
const keeping = 2 * time.Minute

// A taking is told of what was taken.
type taking struct {
	bytes uint64
	idle  *time.Timer
}

func (t *taking) Write(p []byte) (int, error) {
	t.bytes += uint64(len(p))
	t.idle.Reset(keeping)
	return len(p), nil
}

// end waits for the end of the session, and tells of it. failed is why it was given up.
func (c *checkpointing) end(r *migrate.Report, failed error) {
	r.Progress = nil
	select {
	case <-c.over:
	case <-c.agent.alive.Done():
		failed = errors.New("the agent was stopped")
	}
	c.recording.Wait()
	if err := c.recorder.Close(); err != nil {
		c.logger.Warn("failed to close the checkpoint recorder", keyError, err)
	}
	e := c.is()
	r.Rounds, r.Bytes, r.DowntimeMS = append(r.Rounds, e.Measured.Rounds...), e.Measured.Bytes, e.DowntimeMS
	maps.Copy(r.PhasesMS, e.Measured.PhasesMS)
	maps.Copy(r.PhasesMS, e.PhasesMS)
	r.SplitStops()
	r.Ended = e.Outcome == migrate.OutcomeKilled || e.Outcome == migrate.OutcomeEnded
	if r.State, r.Reason = migrate.StateDone, e.Lost; failed != nil {
		abort(r, failed.Error())
	}
	c.forgetIfOver()
}
