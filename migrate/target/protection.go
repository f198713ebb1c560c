package target

import (
	"context"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
)

// A skeleton's private mappings are writable while pages arrive. The kernel merges adjacent ones, and
// splitting them again is slow. So mappings that rarely change get their final protection during
// pre-copy. Later pages for them are written through /proc/PID/mem.

// manyProtected is the number of read-only anonymous mappings from which this pays for them.
const manyProtected = 256

// isReadOnlyMemory selects anonymous memory that can be protected early.
func isReadOnlyMemory(m *image.Mapping) bool {
	return m.Plain() && m.Private() && m.Prot&^unix.PROT_READ == 0 && m.Prot != mm.ShellProtection(m)
}

// isProgramText selects the code and constants of programs and libraries.
func isProgramText(m *image.Mapping) bool {
	return mm.IsPrivateFile(m) && m.Key == 0 && m.Prot&^unix.PROT_EXEC == unix.PROT_READ
}

// prestageProtection runs after a round's pages are in place.
func (p *process) prestageProtection(ctx context.Context) error {
	readOnly := 0
	for i := range p.mappings {
		if isReadOnlyMemory(&p.mappings[i]) {
			readOnly++
		}
	}
	script, before := kind.NewScript(ctx, p.Process), image.Memory{Mappings: p.protected}
	var all []image.Mapping
	for i := range p.mappings {
		switch m := &p.mappings[i]; {
		case before.At(m.Start) != nil:
			all = append(all, *m)
		case isProgramText(m), readOnly >= manyProtected && isReadOnlyMemory(m):
			all = append(all, *m)
			script.Call(unix.SYS_MPROTECT, uintptr(m.Start), uintptr(m.Bytes()), uintptr(m.Prot))
		}
	}
	p.protected = all
	return script.Run()
}

// unprotectChanged undoes prestageProtection for each mapping that a new layout changes in any way.
// replaced are the ranges that the layout unmaps.
func (p *process) unprotectChanged(ctx context.Context, wanted []image.Mapping, replaced []image.AddressRange) error {
	script, kept := kind.NewScript(ctx, p.Process), p.protected[:0]
	for i := range p.protected {
		old := &p.protected[i]
		for len(wanted) > 0 && wanted[0].Start < old.Start {
			wanted = wanted[1:]
		}
		for len(replaced) > 0 && replaced[0].End <= old.Start {
			replaced = replaced[1:]
		}
		if len(wanted) > 0 && unchanged(old, &wanted[0]) && (len(replaced) == 0 || replaced[0].Start >= old.End) {
			kept = append(kept, *old)
		} else {
			script.Call(unix.SYS_MPROTECT, uintptr(old.Start), uintptr(old.Bytes()), uintptr(mm.ShellProtection(old)))
		}
	}
	p.protected = kept
	return script.Run()
}

func unchanged(old, now *image.Mapping) bool {
	return old.AddressRange == now.AddressRange && old.Prot == now.Prot && old.Flags == now.Flags && old.Policy == now.Policy && old.Key == now.Key
}
