package target

import (
	"context"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
)

// The kernel merges a skeleton's adjacent writable mappings, and splitting them again is slow. So a
// process with many read-only ones gets their final protection during pre-copy. Later pages for
// them are written through /proc/PID/mem.

// manyProtected is the number of mappings from which this pays.
const manyProtected = 256

// prestageProtection runs after a round's pages are in place.
func (p *process) prestageProtection(ctx context.Context) error {
	if p.protected != nil {
		return nil
	}
	var all []image.Mapping
	for i := range p.mappings {
		if m := &p.mappings[i]; m.Plain() && m.Private() && m.Prot&^unix.PROT_READ == 0 && m.Prot != mm.ShellProtection(m) {
			all = append(all, *m)
		}
	}
	if len(all) < manyProtected {
		return nil
	}
	p.protected = all
	script := kind.NewScript(ctx, p.Process)
	for i := range all {
		script.Call(unix.SYS_MPROTECT, uintptr(all[i].Start), uintptr(all[i].Bytes()), uintptr(all[i].Prot))
	}
	return script.Run()
}

// unprotectChanged undoes prestageProtection for each mapping that a new layout changes in any way.
func (p *process) unprotectChanged(ctx context.Context, wanted []image.Mapping) error {
	script, kept := kind.NewScript(ctx, p.Process), p.protected[:0]
	for i := range p.protected {
		old := &p.protected[i]
		for len(wanted) > 0 && wanted[0].Start < old.Start {
			wanted = wanted[1:]
		}
		if len(wanted) > 0 && unchanged(old, &wanted[0]) {
			kept = append(kept, *old)
		} else {
			script.Call(unix.SYS_MPROTECT, uintptr(old.Start), uintptr(old.Bytes()), uintptr(mm.ShellProtection(old)))
		}
	}
	p.protected = kept
	return script.Run()
}

func unchanged(old, now *image.Mapping) bool {
	return now.Plain() && old.AddressRange == now.AddressRange && old.Prot == now.Prot && old.Flags == now.Flags && old.Policy == now.Policy && len(now.Fresh) == 0
}
