package mm

import (
	"errors"
	"fmt"
	"math/bits"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// ProtectionKeys handles those that a program has, by which each thread shuts itself out of some of its memory (pkeys(7)). Their
// rights are in a register, with the vector state; which mapping has which is restored with its protection.
var ProtectionKeys = kind.Process{
	Name:    "protection keys",
	PartOf:  image.SharesMemory,
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		if _, has := slices.BinarySearch(d.Host.CPU.Flags, "ospke"); !has {
			return nil
		}
		b := d.Batch(d.First())
		for key := 1; key < mostKeys; key++ {
			// Nothing is mapped beyond user space. Of a key that the program does not have the kernel says that first.
			try := b.Call(unix.SYS_PKEY_MPROTECT, endOfUserSpace, pageBytes, unix.PROT_NONE, uintptr(key))
			d.Then(func() error {
				_, err := b.Result(try)
				if errors.Is(err, unix.ENOMEM) {
					d.Process.Memory.Keys |= 1 << key
				} else if !errors.Is(err, unix.EINVAL) {
					return fmt.Errorf("key %d: %w", key, err)
				}
				return nil
			})
		}
		return nil
	},
	Restore: func(r *kind.ProcessRestore) error {
		keys := r.Process.Memory.Keys
		most := bits.Len32(keys) - 1
		if most < 1 {
			return nil
		}
		b := r.Batch()
		for range most {
			b.Call(unix.SYS_PKEY_ALLOC, 0, 0) // they come in order
		}
		for key := 1; key < most; key++ {
			if keys&(1<<key) == 0 {
				b.Call(unix.SYS_PKEY_FREE, uintptr(key))
			}
		}
		return b.RunAll(r.Ctx)
	},
}

const (
	mostKeys       = 16 // arch_max_pkey, arch/x86/include/asm/pkeys.h
	endOfUserSpace = 1<<47 - pageBytes
	pageBytes      = 4096
)
