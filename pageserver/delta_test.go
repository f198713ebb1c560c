package pageserver

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
)

// flatMemory is one space. Workers use disjoint pages of it.
type flatMemory []byte

func (m flatMemory) part(r Range) []byte { return m[r.First*PageSize:][:r.Pages*PageSize] }

func (m flatMemory) Read(_ SpaceID, ranges []Range, buf []byte) ([]Range, error) {
	for _, r := range ranges {
		buf = buf[copy(buf, m.part(r)):]
	}
	return nil, nil
}

func (m flatMemory) Write(_ SpaceID, ranges []Range, buf []byte) error {
	for _, r := range ranges {
		buf = buf[copy(m.part(r), buf):]
	}
	return nil
}

func (m flatMemory) Zero(_ SpaceID, ranges []Range) error {
	for _, r := range ranges {
		clear(m.part(r))
	}
	return nil
}

func (m flatMemory) Drop(space SpaceID, ranges []Range) error { return m.Zero(space, ranges) }

func TestDeltas(t *testing.T) {
	const pages = 200
	random := rand.NewChaCha8([32]byte{})
	from, to := make(flatMemory, pages*PageSize), make(flatMemory, pages*PageSize)
	_, _ = random.Read(from)
	var stream bytes.Buffer
	cache := NewDeltaCache(pages/2*PageSize, func(SpaceID) bool { return true })
	sender, receiver := NewSender(&stream, from, SenderOptions{Codec: None, Deltas: cache}), NewReceiver(&stream, to, ReceiverOptions{})
	var n uint32
	// round changes a byte in each page of a range, sends them, and returns how many pages' worth that took.
	round := func(r Range, drops ...Run) (uint64, error) {
		t.Helper()
		for page := range r.each {
			if content := from.part(Range{page, 1}); !isZero(content) {
				content[random.Uint64()%PageSize]++
			}
		}
		n++
		stats, err := sender.Round(t.Context(), RoundSpec{N: n, Runs: slices.Values([]Run{{1, r}}), Drops: slices.Values(drops), Rewritten: true})
		if err := errors.Join(err, sender.Message(t.Context(), 1, nil)); err != nil {
			t.Fatal(err)
		}
		if _, err = receiver.Next(t.Context()); err == nil && !bytes.Equal(from.part(r), to.part(r)) {
			t.Fatalf("the pages differ after round %d", n)
		}
		return stats.WireBytes / PageSize, err
	}
	expect := func(what string, r Range, want uint64, drops ...Run) {
		t.Helper()
		if got, err := round(r, drops...); err != nil || got < want || got > want+3 {
			t.Fatalf("%s: %d pages on the wire, want %d: %v", what, got, want, err)
		}
	}
	some := Range{0, pages / 2}
	expect("at first", some, pages/2)
	expect("small changes", some, 0)
	expect("more than the cache holds", Range{0, pages}, pages/2)
	_, _ = random.Read(from.part(Range{0, 10}))
	expect("rewritten pages", some, 10)

	saved := slices.Clone(from)
	clear(from.part(Range{0, 10}))
	expect("zeroed and dropped pages", Range{0, 10}, 0, Run{1, Range{10, 10}})
	copy(from, saved)
	clear(to.part(Range{20, 10}))
	cache.Forget(1, Range{20, 10})
	expect("after the receiver has lost them", some, 30)

	to[0]++
	if _, err := round(some); !errors.Is(err, ErrCorrupt) || errors.Is(err, io.EOF) {
		t.Errorf("a delta against the wrong page: %v", err)
	}
}
