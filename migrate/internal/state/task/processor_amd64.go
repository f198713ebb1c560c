package task

import (
	"fmt"
	"structs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// Processor handles what a process has had set up for it in the processor beside registers.
var Processor = kind.Process{
	Name:    "processor settings",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		status, err := d.Status(d.First())
		if err != nil {
			return err
		}
		if status.UntagMask != allAddressBits {
			d.Block(migrate.CodeProcessState, "restart the program without tagged addresses", "process %d uses linear address masking", d.Proc.PID)
		}
		for t := range d.Distinct(nil) {
			tid := t.TID
			b := d.Batch(tid)
			get := b.Call(unix.SYS_ARCH_PRCTL, archGetCPUID)
			d.Then(func() error {
				if allowed, err := b.Result(get); err == nil && allowed == 0 { // or the kernel does not know it
					d.Block(migrate.CodeProcessState, "restart the program without CPUID faulting", "thread %d has CPUID faulting enabled (ARCH_SET_CPUID)", tid)
				}
				return nil
			})
		}
		b := d.Batch(d.First())
		features, first := b.Space(8), b.Space(ldtEntryBytes)
		getFeatures := b.Call(unix.SYS_ARCH_PRCTL, archGetXCompPerm, features)
		getTable := b.Call(unix.SYS_MODIFY_LDT, readTable, first, ldtEntryBytes)
		d.Then(func() error {
			if _, err := b.Result(getFeatures); err == nil { // Linux 5.16
				d.Process.XFeatures = kind.Uint64s(b.Read(features, 8))[0] & askedFeatures
			}
			if n, err := b.Result(getTable); err != nil || n == 0 {
				return nil // there is none
			}
			return dumpLDT(d)
		})
		return nil
	},
	Restore: func(r *kind.ProcessRestore) error {
		for feature := range 64 {
			if r.Process.XFeatures&(1<<feature) != 0 {
				if _, err := r.Shell.First().Syscall(r.Ctx, unix.SYS_ARCH_PRCTL, archReqXCompPerm, uintptr(feature)); err != nil {
					return fmt.Errorf("requesting permission for XSAVE component %d: %w", feature, err)
				}
			}
		}
		return writeTable(r)
	},
}

// allAddressBits is the mask of a process whose addresses hold nothing else.
const allAddressBits = ^uint64(0)

// Commands of arch_prctl(2) (arch/x86/include/uapi/asm/prctl.h).
const (
	archGetCPUID     = 0x1011
	archGetXCompPerm = 0x1022
	archReqXCompPerm = 0x1023
)

// askedFeatures are those of the processor's state that a process has to ask for: the tiles of AMX
// (Documentation/arch/x86/xstate.rst).
const askedFeatures = 1 << 18

// The local descriptor table: segments of memory that a process has made (modify_ldt(2)).
const (
	readTable     = 0
	writeEntry    = 0x11
	ldtEntryBytes = 8
	ldtEntries    = 8192
)

// dumpLDT reads the whole table.
func dumpLDT(d *kind.ProcessDump) error {
	b := d.Target.First().Batch(d.Ctx)
	table := b.Space(ldtEntries * ldtEntryBytes)
	b.Call(unix.SYS_MODIFY_LDT, readTable, table, ldtEntries*ldtEntryBytes)
	if err := b.RunAll(d.Ctx); err != nil {
		return fmt.Errorf("reading the local descriptor table: %w", err)
	}
	entries := kind.Uint64s(b.Read(table, ldtEntries*ldtEntryBytes))
	for len(entries) > 0 && entries[len(entries)-1] == 0 {
		entries = entries[:len(entries)-1]
	}
	d.Process.Memory.Segments = append([]uint64(nil), entries...)
	return nil
}

func writeTable(r *kind.ProcessRestore) error {
	entries := r.Process.Memory.Segments
	for at := 0; at < len(entries); {
		b := r.Batch()
		for ; at < len(entries) && b.Room() > kind.ScriptRoom; at++ {
			if entries[at] != 0 {
				entry := segmentOfMemory(at, entries[at])
				b.Call(unix.SYS_MODIFY_LDT, writeEntry, parasite.Struct(b, &entry), segmentABIBytes)
			}
		}
		if err := b.RunAll(r.Ctx); err != nil {
			return err
		}
		for call := range b.Len() {
			// It returns an int, whose sign does not reach the upper half.
			if result, _ := b.Result(call); int32(result) != 0 {
				return fmt.Errorf("writing the local descriptor table: %w", unix.Errno(-int32(result)))
			}
		}
	}
	return nil
}

// segmentABI is struct user_desc (arch/x86/include/uapi/asm/ldt.h).
type segmentABI struct {
	_     structs.HostLayout
	entry uint32
	base  uint32
	limit uint32
	flags uint32
}

const segmentABIBytes = 16

// segmentOfMemory describes an entry of the table so that the kernel makes the same one of it again
// (fill_ldt, arch/x86/include/asm/desc.h).
func segmentOfMemory(number int, entry uint64) segmentABI {
	bit := func(from, to int) uint32 { return uint32(entry>>from&1) << to }
	return segmentABI{
		entry: uint32(number),
		base:  uint32(entry>>16&0xffffff | entry>>56<<24),
		limit: uint32(entry&0xffff | entry>>48&0xf<<16),
		// seg_32bit, contents (two bits), read_exec_only, limit_in_pages, seg_not_present, useable
		flags: bit(54, 0) | bit(42, 1) | bit(43, 2) | bit(41, 3) ^ 1<<3 | bit(55, 4) | bit(47, 5) ^ 1<<5 | bit(52, 6),
	}
}
