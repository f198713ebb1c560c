package wire

import (
	"context"
	"fmt"
	"slices"

	"github.com/fxamacker/cbor/v2"

	"github.com/pagurus-project/pagurus/pageserver"
)

// EncodeRuns encodes a message of KindCompare.
func (v *Verify) EncodeRuns() ([]byte, error) {
	return cbor.Marshal(Verify{Runs: v.Runs, ChunkPages: v.ChunkPages})
}

// DecodeRuns decodes a message of KindCompare.
func DecodeRuns(data []byte) (*Verify, error) {
	var v Verify
	err := decode(data, &v)
	if err == nil && (v.ChunkPages < minChunkPages || v.ChunkPages > maxPages) {
		err = fmt.Errorf("chunk size %d is out of range", v.ChunkPages)
	}
	if err == nil {
		err = validateRuns(v.Runs)
	}
	if err != nil {
		return nil, fmt.Errorf("decoding the pages to compare: %w", err)
	}
	var pages uint64
	for _, r := range v.Runs {
		pages += r.Pages
	}
	if pages/v.ChunkPages > maxElements {
		return nil, fmt.Errorf("decoding the pages to compare: %d pages are too many", pages)
	}
	return &v, nil
}

const minChunkPages = 16

func (v *Verify) pageRuns() []pageserver.Run {
	runs := make([]pageserver.Run, len(v.Runs))
	for i, r := range v.Runs {
		runs[i] = pageserver.Run{Space: pageserver.SpaceID(r.Space), Range: pageserver.Range{First: pageserver.PageNo(r.First), Pages: r.Pages}}
	}
	return runs
}

// Sum sets the digests from this host's memory.
func (v *Verify) Sum(ctx context.Context, memory pageserver.Source) error {
	digests, err := pageserver.DigestChunks(ctx, memory, v.pageRuns(), v.ChunkPages)
	v.Digests = make([]uint64, len(digests))
	for i, d := range digests {
		v.Digests[i] = uint64(d)
	}
	return err
}

// DifferingFrom is Differing with the digests that this host has already computed, if they cover the same pages. summed may be nil.
func (v *Verify) DifferingFrom(ctx context.Context, summed *Verify, ours pageserver.Source) ([]Run, error) {
	if summed == nil || summed.ChunkPages != v.ChunkPages || !slices.Equal(summed.Runs, v.Runs) {
		summed = &Verify{Runs: v.Runs, ChunkPages: v.ChunkPages}
		if err := summed.Sum(ctx, ours); err != nil {
			return nil, err
		}
	}
	digests := func(of *Verify) []pageserver.Digest {
		all := make([]pageserver.Digest, len(of.Digests))
		for i, d := range of.Digests {
			all[i] = pageserver.Digest(d)
		}
		return all
	}
	differing, err := pageserver.Differing(v.pageRuns(), v.ChunkPages, digests(v), digests(summed))
	all := make([]Run, len(differing))
	for i, r := range differing {
		all[i] = Run{Space: uint32(r.Space), First: uint64(r.First), Pages: r.Pages}
	}
	return all, err
}
