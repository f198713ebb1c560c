package wire

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/fxamacker/cbor/v2"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/pageserver"
)

// EncodeBarrier writes the number of a round down.
func EncodeBarrier(round uint32) []byte { return binary.LittleEndian.AppendUint32(nil, round) }

// DecodeBarrier reads the number of a round.
func DecodeBarrier(data []byte) (uint32, error) {
	if len(data) != 4 {
		return 0, fmt.Errorf("decoding a barrier: invalid length of %d bytes", len(data))
	}
	return binary.LittleEndian.Uint32(data), nil
}

// Hello is what an agent says first when it has connected to another one.
type Hello struct {
	Migration string `cbor:"migration"`
	Epoch     uint64 `cbor:"epoch"`
	Token     []byte `cbor:"token"`
	// Key is what the source will say in place of the token to continue the page stream by another connection.
	Key []byte `cbor:"key,omitempty"`
	// Stream names one that is relayed (package agent/relay): the connection is about that, and no migration.
	Stream string `cbor:"stream,omitempty"`
	// Probe says that the connection coordinates a path probe. It needs no token.
	Probe bool `cbor:"probe,omitempty"`
	// PostCopy says that the connection serves the missing pages of the migration.
	PostCopy bool `cbor:"post_copy,omitempty"`
	// Lane numbers a further page connection, from 1. Its token is the Key of the first.
	Lane int `cbor:"lane,omitempty"`
	// Promise says that the connection carries the promise of an armed migration.
	Promise bool `cbor:"promise,omitempty"`
}

// ReplyKind says what a Reply is.
type ReplyKind string

const (
	Welcome  ReplyKind = "welcome"
	Placed   ReplyKind = "placed"   // Round: everything of it is in its place
	Lacking  ReplyKind = "lacking"  // Lacks: of the files that were asked about, in their order
	Differs  ReplyKind = "differs"  // Runs: they are to be sent again, and the state after them
	Prepared ReplyKind = "prepared" // everything is built; what is left is to thaw
	// After COMMIT, before the process runs: the source's listeners are to be emptied, which
	// cannot be undone.
	Accepting ReplyKind = "accepting"
	Running   ReplyKind = "running"   // after COMMIT: the process runs
	Signalled ReplyKind = "signalled" // the signals that have followed it are delivered
	Failed    ReplyKind = "failed"    // Reason: the migration cannot go on here
	Ended     ReplyKind = "ended"     // there is no such stream, or not any more
)

// Reply is what a destination says.
type Reply struct {
	Kind  ReplyKind `cbor:"kind"`
	Round uint32    `cbor:"round,omitempty"`
	// OtherKernel says, of Welcome, that the vDSO there may be another one: no thread may be in the middle of it.
	OtherKernel bool   `cbor:"other_kernel,omitempty"`
	Reason      string `cbor:"reason,omitempty"`
	// Took is, of Prepared, how long ago the state was taken in, in nanoseconds.
	Took int64 `cbor:"took,omitempty"`
	// Addresses are, of Prepared, where the network finds the host.
	Addresses []netip.Addr `cbor:"addresses,omitempty"`
	// Runs are, of Differs, pages that are not as the source has them: some, if they
	// are too many for one reply.
	Runs []Run `cbor:"runs,omitempty"`
	// Lacks says, of Lacking, which files are to go along.
	Lacks []bool `cbor:"lacks,omitempty"`
	// Storage is set in Carrying, and in a Welcome that expects KindStorage.
	Storage *Storage `cbor:"storage,omitempty"`
	// Compares is set in the answer to AskCompare.
	Compares bool `cbor:"compares,omitempty"`
	// Schema is set in the answer to AskBase.
	Schema uint64 `cbor:"schema,omitempty"`
	// NoQueues and HalfOpen answer AskListeners: the destination cannot restore accept queues, and it can restore half-open connections.
	NoQueues bool `cbor:"no_queues,omitempty"`
	HalfOpen bool `cbor:"half_open,omitempty"`
	// Lanes is set in the answer to AskLanes.
	Lanes int `cbor:"lanes,omitempty"`
	// Layers is set in the answer to AskLayers.
	Layers bool `cbor:"layers,omitempty"`
	// Siblings is set in the answer to AskFeatures if the destination restores an [image.Sibling].
	Siblings bool `cbor:"siblings,omitempty"`
	// Rekeys is set in a Welcome that accepts KindDatabases.
	Rekeys bool `cbor:"rekeys,omitempty"`
}

// MaxRuns is how many a reply can name.
const MaxRuns = 1000

// State is what crosses after the last pages.
type State struct {
	Image []byte `cbor:"image"` // image.Image, encoded by itself
	// Patch is the image as a difference from the base. If Image is set too, both must give the same.
	Patch []byte `cbor:"patch,omitempty"`
	// Verify is nil unless all of the memory is to be compared.
	Verify *Verify `cbor:"verify,omitempty"`
}

// Verify is what the source's memory consisted of while it was frozen.
type Verify struct {
	Runs       []Run  `cbor:"runs"`
	ChunkPages uint64 `cbor:"chunk_pages"` // pages that a digest covers, counted through all runs
	// Repair asks for the chunks that differ, to be sent again, where otherwise a
	// difference is the end.
	Repair  bool     `cbor:"repair,omitempty"`
	Digests []uint64 `cbor:"digests"` // pageserver.DigestChunks of the runs
}

// Run is a run of pages in a space.
type Run struct {
	Space uint32 `cbor:"space"`
	First uint64 `cbor:"first"`
	Pages uint64 `cbor:"pages"`
}

func (r Run) String() string {
	return pageserver.Run{Space: pageserver.SpaceID(r.Space), Range: pageserver.Range{First: pageserver.PageNo(r.First), Pages: r.Pages}}.String()
}

// Signals are those that reached the frozen source after its dump.
type Signals struct {
	Processes []ProcessSignals `cbor:"processes"`
}

// ProcessSignals are struct siginfo (signal(7)) of one process.
type ProcessSignals struct {
	PID     int             `cbor:"pid"`
	Shared  [][]byte        `cbor:"shared"` // for the process
	Threads []ThreadSignals `cbor:"threads"`
}

// ThreadSignals are those for one thread.
type ThreadSignals struct {
	TID     int      `cbor:"tid"`
	Pending [][]byte `cbor:"pending"`
}

// Empty reports whether there are none.
func (s *Signals) Empty() bool {
	for _, p := range s.Processes {
		if len(p.Shared) > 0 {
			return false
		}
		for _, t := range p.Threads {
			if len(t.Pending) > 0 {
				return false
			}
		}
	}
	return true
}

// Bounds of what is decoded.
const (
	maxFrameBytes  = 64 << 10
	maxReasonBytes = 4 << 10
	maxElements    = 1 << 22
	siginfoBytes   = 128
	maxPages       = 1 << 36 // of 4 KiB: the 48 bits of an address
)

var decMode = sync.OnceValue(func() cbor.DecMode {
	mode, err := cbor.DecOptions{
		DupMapKey:         cbor.DupMapKeyEnforcedAPF,
		MaxNestedLevels:   8,
		MaxArrayElements:  maxElements,
		MaxMapPairs:       64,
		IndefLength:       cbor.IndefLengthForbidden,
		TagsMd:            cbor.TagsForbidden,
		ExtraReturnErrors: cbor.ExtraDecErrorUnknownField,
	}.DecMode()
	if err != nil {
		panic(err) // the options are constants
	}
	return mode
})

func decode(data []byte, v any) error {
	if err := image.Weigh(data, v); err != nil {
		return err
	}
	return decMode().Unmarshal(data, v)
}

// WriteHello opens a page connection.
func WriteHello(w io.Writer, h Hello) error { return writeFrame(w, h) }

// ReadHello reads what a connection is about.
func ReadHello(r io.Reader) (Hello, error) {
	var h Hello
	if err := readFrame(r, &h); err != nil {
		return h, err
	}
	if !h.Probe && ((h.Migration == "") == (h.Stream == "") || len(h.Token) == 0) {
		return h, errors.New("reading the handshake: it must contain a token and either a migration ID or a stream ID")
	}
	return h, nil
}

// WriteReply sends one reply. A reason may hold the names of files, which are
// any bytes, and be of any length; it is made to fit.
func WriteReply(w io.Writer, r Reply) error {
	r.Runs = r.Runs[:min(len(r.Runs), MaxRuns)]
	r.Reason = strings.ToValidUTF8(r.Reason[:min(len(r.Reason), maxReasonBytes)], "?")
	return writeFrame(w, r)
}

// ReadReply reads the next reply. It returns io.EOF where the destination has
// closed its direction.
func ReadReply(r io.Reader) (Reply, error) {
	var reply Reply
	if err := readFrame(r, &reply); err != nil {
		return reply, err
	}
	if err := validateRuns(reply.Runs); err != nil {
		return reply, fmt.Errorf("reading a reply: %w", err)
	}
	switch reply.Kind {
	case Welcome, Carrying, Placed, Lacking, Differs, Prepared, Accepting, Running, Signalled, Failed, Ended:
		return reply, nil
	}
	return reply, fmt.Errorf("reading a reply: unknown kind %q", reply.Kind)
}

func writeFrame(w io.Writer, v any) error {
	body, err := cbor.Marshal(v)
	if err != nil {
		return err
	}
	if len(body) > maxFrameBytes {
		return fmt.Errorf("a frame of %d bytes exceeds the limit of %d", len(body), maxFrameBytes)
	}
	_, err = w.Write(append(binary.LittleEndian.AppendUint32(nil, uint32(len(body))), body...))
	return err
}

func readFrame(r io.Reader, v any) error {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return err
	}
	n := binary.LittleEndian.Uint32(size[:])
	if n > maxFrameBytes {
		return fmt.Errorf("reading a frame: %d bytes exceed the limit of %d", n, maxFrameBytes)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err != nil {
		return fmt.Errorf("reading a frame: %w", err)
	}
	if err := decode(body, v); err != nil {
		return fmt.Errorf("reading a frame: %w", err)
	}
	return nil
}

// Encode writes the state down.
func (s *State) Encode() ([]byte, error) { return cbor.Marshal(s) }

// DecodeState reads a state that may come from anybody, and the image in it, before which early came, or nothing.
func DecodeState(data []byte, early *image.Early) (*image.Image, *Verify, error) {
	return DecodePatchedState(data, early, &image.Base{})
}

// Differing returns the pages that are not as the other side has them.
func (v *Verify) Differing(ctx context.Context, ours pageserver.Source) ([]Run, error) {
	return v.DifferingFrom(ctx, nil, ours)
}

// Covers reports whether all pages of these runs are among those that are compared.
func (v *Verify) Covers(runs []Run) bool {
	byEnd := func(a, b Run) int {
		return cmp.Or(cmp.Compare(a.Space, b.Space), cmp.Compare(a.First+a.Pages, b.First+b.Pages))
	}
	compared := slices.SortedFunc(slices.Values(v.Runs), byEnd)
	for _, r := range runs {
		i, _ := slices.BinarySearchFunc(compared, Run{r.Space, r.First, 1}, byEnd)
		for next := r.First; next < r.First+r.Pages; i++ {
			if i == len(compared) || compared[i].Space != r.Space || compared[i].First > next {
				return false
			}
			next = compared[i].First + compared[i].Pages
		}
	}
	return true
}

func (v *Verify) validate() error {
	if v.ChunkPages == 0 || v.ChunkPages > maxPages {
		return errors.New("verification chunk size out of range")
	}
	if err := validateRuns(v.Runs); err != nil {
		return err
	}
	var pages uint64
	for _, r := range v.Runs {
		pages += r.Pages
	}
	chunks := (pages + v.ChunkPages - 1) / v.ChunkPages
	if chunks != uint64(len(v.Digests)) {
		return fmt.Errorf("got %d digests for %d verification chunks", len(v.Digests), chunks)
	}
	return nil
}

func validateRuns(runs []Run) error {
	var pages uint64
	for _, r := range runs {
		if r.Pages == 0 || r.Pages > maxPages || r.First > maxPages || r.First+r.Pages > maxPages {
			return fmt.Errorf("pages %d+%d are out of range", r.First, r.Pages)
		}
		if pages += r.Pages; pages > maxPages {
			return fmt.Errorf("more than %d pages", uint64(maxPages))
		}
	}
	return nil
}

// Encode writes the signals down.
func (s *Signals) Encode() ([]byte, error) { return cbor.Marshal(s) }

// DecodeSignals reads signals that may come from anybody.
func DecodeSignals(data []byte) (*Signals, error) {
	var s Signals
	if err := decode(data, &s); err != nil {
		return nil, fmt.Errorf("decoding signals: %w", err)
	}
	for _, p := range s.Processes {
		lists := [][][]byte{p.Shared}
		for _, t := range p.Threads {
			lists = append(lists, t.Pending)
		}
		for _, list := range lists {
			for _, info := range list {
				if len(info) != siginfoBytes {
					return nil, fmt.Errorf("decoding signals: invalid siginfo size of %d bytes", len(info))
				}
			}
		}
	}
	return &s, nil
}
