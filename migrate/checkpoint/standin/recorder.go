package standin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A Recorder takes a process in as a destination does, and writes it down. One goroutine at a time uses it, but for
// Progress.
type Recorder struct {
	pages    *spool
	mappings map[uint32][]image.Mapping // of the last layout, by space
	objects  []image.Object
	image    *image.Image // nil: it has not come

	writing atomic.Pointer[writing]
}

type writing struct {
	sender *pageserver.Sender
	pages  uint64 // in all
}

// NewRecorder makes one that keeps the memory in a directory meanwhile.
func NewRecorder(dir string) (*Recorder, error) {
	pages, err := newSpool(dir)
	return &Recorder{pages: pages, mappings: make(map[uint32][]image.Mapping)}, err
}

// Close lets go of everything.
func (r *Recorder) Close() error { return r.pages.close() }

// Record answers a source until it closes the connection. It calls recorded when everything has come, right before it says
// that it is prepared: Write may be called from then on. After an error the source has been told why, if it still listens.
func (r *Recorder) Record(ctx context.Context, conn net.Conn, recorded func()) error {
	receiver := pageserver.NewReceiver(conn, r.pages, pageserver.ReceiverOptions{})
	if err := r.record(ctx, conn, receiver, recorded); err != nil {
		_ = conn.SetWriteDeadline(time.Now().Add(2 * time.Second))
		_ = wire.WriteReply(conn, wire.Reply{Kind: wire.Failed, Reason: err.Error()})
		return err
	}
	for { // what it still sends is for who runs the process
		if _, err := receiver.Next(ctx); err != nil {
			return nil //nolint:nilerr // the connection has come to its end
		}
	}
}

func (r *Recorder) record(ctx context.Context, conn net.Conn, receiver *pageserver.Receiver, recorded func()) error {
	if err := wire.WriteReply(conn, wire.Reply{Kind: wire.Welcome, OtherKernel: true}); err != nil {
		return err
	}
	for {
		m, err := receiver.Next(ctx)
		if errors.Is(err, io.EOF) {
			return errors.New("the source closed the page stream")
		}
		if err != nil {
			return fmt.Errorf("receiving pages: %w", err)
		}
		switch m.Kind {
		case wire.KindLayout:
			l, err := image.DecodeLayout(m.Payload)
			if err != nil {
				return err
			}
			r.follow(l)
		case wire.KindBarrier:
			round, err := wire.DecodeBarrier(m.Payload)
			if err == nil {
				err = wire.WriteReply(conn, wire.Reply{Kind: wire.Placed, Round: round})
			}
			if err != nil {
				return err
			}
		case wire.KindState:
			came := time.Now()
			reply, err := r.take(ctx, m.Payload)
			if err != nil {
				return err
			}
			if reply.Kind == wire.Prepared {
				recorded()
				reply.Took = int64(time.Since(came))
			}
			if err := wire.WriteReply(conn, reply); err != nil || reply.Kind == wire.Prepared {
				return err
			}
		default:
			return fmt.Errorf("unexpected message of kind %d", m.Kind)
		}
	}
}

// follow drops what a destination loses when it gives its shell another layout.
func (r *Recorder) follow(l *image.Layout) {
	there := make(map[uint32][]image.Mapping, len(l.Processes))
	for i := range l.Processes {
		p := &l.Processes[i]
		there[p.Space] = p.Mappings
		for _, gone := range image.Diff(r.mappings[p.Space], p.Mappings).Unmap {
			_ = r.pages.Drop(pageserver.SpaceID(p.Space), []pageserver.Range{rangeOf(gone)}) // never fails
		}
	}
	for space := range r.mappings {
		if there[space] == nil {
			r.pages.forget(pageserver.SpaceID(space))
		}
	}
	for i, before := range r.objects {
		if i < len(l.Objects) && l.Objects[i].Bytes < before.Bytes {
			cut := image.AddressRange{Start: pageAlign(l.Objects[i].Bytes), End: pageAlign(before.Bytes)}
			if cut.Start < cut.End {
				_ = r.pages.Drop(pageserver.SpaceID(before.Space), []pageserver.Range{rangeOf(cut)})
			}
		}
	}
	r.mappings, r.objects = there, l.Objects
}

func pageAlign(n uint64) uint64 { return (n + image.PageSize - 1) &^ (image.PageSize - 1) }

func rangeOf(r image.AddressRange) pageserver.Range {
	return pageserver.Range{First: pageserver.PageNo(r.Start / image.PageSize), Pages: r.Bytes() / image.PageSize}
}

// take takes the state in, unless there are pages to be sent again first.
func (r *Recorder) take(ctx context.Context, payload []byte) (wire.Reply, error) {
	m, verify, err := wire.DecodeState(payload, nil)
	if err != nil {
		return wire.Reply{}, err
	}
	if verify != nil {
		differing, err := verify.Differing(ctx, r.pages)
		if err != nil {
			return wire.Reply{}, err
		}
		if len(differing) > 0 {
			return wire.Reply{Kind: wire.Differs, Runs: differing}, nil
		}
	}
	r.image = m
	return wire.Reply{Kind: wire.Prepared}, nil
}

// Image is what was recorded, but for the memory.
func (r *Recorder) Image() *image.Image { return r.image }

// Write writes a file of what was recorded: what a destination would get in one round.
func (r *Recorder) Write(ctx context.Context, to io.Writer, about checkpoint.About, codec pageserver.Codec, signer checkpoint.Signer) error {
	inventory, err := r.image.Encode()
	if err != nil {
		return fmt.Errorf("encoding the image: %w", err)
	}
	layout, err := r.image.Layout(0).Encode()
	if err != nil {
		return fmt.Errorf("encoding the layout: %w", err)
	}
	state, err := (&wire.State{Image: inventory}).Encode()
	if err != nil {
		return fmt.Errorf("encoding the state: %w", err)
	}
	file, err := checkpoint.NewWriter(to, about, inventory, signer)
	if err != nil {
		return err
	}
	sender, runs := pageserver.NewSender(file, r.pages, pageserver.SenderOptions{Codec: codec}), r.runs()
	w := &writing{sender: sender}
	for _, run := range runs {
		w.pages += run.Pages
	}
	r.writing.Store(w)
	if err := sender.Message(ctx, wire.KindLayout, layout); err != nil {
		return err
	}
	if _, err := sender.Round(ctx, pageserver.RoundSpec{Runs: slices.Values(runs)}); err != nil {
		return err
	}
	if err := sender.Message(ctx, wire.KindState, state); err != nil {
		return err
	}
	if err := sender.Close(ctx); err != nil {
		return err
	}
	return file.Close()
}

// runs are the pages that the file is to have.
func (r *Recorder) runs() (all []pageserver.Run) {
	for i := range r.image.Processes {
		mem := &r.image.Processes[i].Memory
		for j := range mem.Mappings {
			if m := &mem.Mappings[j]; m.Private() {
				all = append(all, r.pages.runs(pageserver.SpaceID(mem.Space), rangeOf(m.AddressRange), m.Backing != image.BackingAnonymous)...)
			}
		}
	}
	for i := range r.image.Objects {
		if o := &r.image.Objects[i]; o.Bytes > 0 {
			all = append(all, r.pages.runs(pageserver.SpaceID(o.Space), rangeOf(image.AddressRange{End: pageAlign(o.Bytes)}), false)...)
		}
	}
	return all
}

// Progress is how far Write has come.
func (r *Recorder) Progress() (written pageserver.Counters, pages uint64) {
	w := r.writing.Load()
	if w == nil {
		return written, 0
	}
	return w.sender.Progress().Total, w.pages
}
