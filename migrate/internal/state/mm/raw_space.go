package mm

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"sync"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/marks"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A rawSpace is an address space as the kernel shows it.
type rawSpace struct {
	vmas  []procfs.VMA
	flags map[uint64]procfs.VMFlags
}

// readSpace may be called for several processes at a time.
func readSpace(d *kind.TreeDump, p procfs.Process) (s rawSpace, err error) {
	const many = 1000 // mappings, from which a second thread pays
	var flagsErr error
	var reading sync.WaitGroup
	readFlags := func() { s.flags, flagsErr = d.Readers.Flags.Flags(p) }
	if d.Frozen && len(MappingsOf(d).flags[p.PID]) > many {
		reading.Go(readFlags)
		readFlags = reading.Wait
	}
	s.vmas, err = p.Maps()
	readFlags()
	err = cmp.Or(err, flagsErr)
	return s, err
}

// A stampedSpace is an address space with the evidence from just before it was read.
// It still holds if the evidence is the same, and if the mapped files have the same names.
type stampedSpace struct {
	rawSpace
	stamp spaceStamp
}

type spaceStamp struct {
	kstate.SpaceStamp
	marks uint64
}

func stampOf(seen *kind.Observation) spaceStamp {
	return spaceStamp{seen.Space, seen.Marks[marks.Mappings]}
}

// rememberSpace reads the address space of a running process that was just observed. seen may be nil.
func rememberSpace(d *kind.TreeDump, p procfs.Process, seen *kind.Observation) (rawSpace, error) {
	delete(MappingsOf(d).stamped, p.PID)
	s, err := readSpace(d, p)
	if err == nil && seen != nil && !seen.UsesRing && !slices.ContainsFunc(s.vmas, func(v procfs.VMA) bool { return v.Name == RingName }) {
		MappingsOf(d).stamped[p.PID] = stampedSpace{s, stampOf(seen)}
	}
	return s, err
}

// RefreshSpaces reads the address spaces of running processes again if they have changed, so that the next dump need not.
func RefreshSpaces(d *kind.TreeDump, pids []int) error {
	for _, pid := range pids {
		seen := d.Witness.Observe(pid)
		if seen == nil || MappingsOf(d).stamped[pid].stamp == stampOf(seen) {
			continue
		}
		if _, err := rememberSpace(d, procfs.Process{PID: pid}, seen); err != nil && !kind.IsGone(err) {
			return err
		}
	}
	return nil
}

// provenSpaces finds the remembered address spaces that still hold.
type provenSpaces struct {
	*kind.TreeDump
	named map[backingKey]bool // the files whose names were checked
}

func (all provenSpaces) of(h *kind.Held) (rawSpace, bool) {
	known, ok := MappingsOf(all).stamped[h.PID]
	if !ok || h.Baseline == nil || known.stamp != stampOf(h.Seen) {
		return rawSpace{}, false
	}
	for i := range known.vmas {
		v := &known.vmas[i]
		key := backingKey{major: v.Major, minor: v.Minor, inode: v.Inode, name: v.Name}
		if !kind.HasInode(v) || all.named[key] {
			continue
		}
		if name, err := os.Readlink(linkOf(h.View(), v)); err != nil || name != v.Name {
			return rawSpace{}, false
		}
		all.named[key] = true
	}
	return known.rawSpace, true
}

// readSpaces returns the address spaces of the image's processes.
func readSpaces(ctx context.Context, d *kind.TreeDump, held []kind.Held) ([]rawSpace, error) {
	spaces, proven := make([]rawSpace, len(held)), provenSpaces{d, make(map[backingKey]bool)}
	var unknown []int
	for i := range held {
		var ok bool
		if spaces[i], ok = proven.of(&held[i]); !ok && !d.Image.Processes[i].Shares.Memory() {
			unknown = append(unknown, i)
		}
	}
	return spaces, kind.InParallel(len(unknown), func(i int) (err error) {
		if err = context.Cause(ctx); err == nil {
			spaces[unknown[i]], err = readSpace(d, held[unknown[i]].View())
		}
		return err
	})
}

// VerifySpaces compares the address spaces that a dump would not read with /proc. No scratch memory may be mapped.
func VerifySpaces(d *kind.TreeDump, held []kind.Held) error {
	proven := provenSpaces{d, make(map[backingKey]bool)}
	for i := range held {
		known, ok := proven.of(&held[i])
		if !ok {
			continue
		}
		now, err := readSpace(d, held[i].View())
		if err != nil {
			return err
		}
		same := slices.EqualFunc(known.vmas, now.vmas, func(a, b procfs.VMA) bool {
			was, is := known.flags[a.Start], now.flags[b.Start]
			return a == b && was.Image() == is.Image() && was.Key() == is.Key() && was.HasPolicy() == is.HasPolicy()
		})
		if !same {
			return fmt.Errorf("%w: the mappings of process %d changed without a mark", kind.ErrInexact, held[i].PID)
		}
	}
	return nil
}
