package target

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/vdso"
)

// otherKernel reports whether the program knows another vDSO than this host's.
func (b *builder) otherKernel() bool {
	return !b.config.Inventory.Host.VDSO.Same(&b.host.machine.VDSO)
}

// mustLeaveVDSO reports whether the source must step its threads out of the vDSO.
// A clock reading from another boot is meaningless here, even under the same code.
func (b *builder) mustLeaveVDSO() bool {
	return b.otherKernel() || b.config.Inventory.Host.BootID != b.host.machine.BootID
}

// placeKernelMappings puts the vDSO and its data to where the program knows them to be. If it knows others, they go
// where nobody is in their way, and Redirect's code will lead there (redirect).
func (b *builder) placeKernelMappings(ctx context.Context, p *process, wanted []image.Mapping) error {
	if b.otherKernel() {
		return p.putKernelMappingsAside(ctx, wanted)
	}
	return p.moveKernelMappings(ctx, wanted)
}

// putKernelMappingsAside moves them out of the way of others, and of what may grow, if they are not.
func (p *process) putKernelMappingsAside(ctx context.Context, wanted []image.Mapping) error {
	have, err := kind.KernelMappings(p.PID())
	if err != nil {
		return err
	}
	if len(have) == 0 {
		return errors.New("the destination kernel provides no vDSO")
	}
	span := image.AddressRange{Start: have[0].Start, End: have[len(have)-1].End}
	if !slices.ContainsFunc(wanted, func(m image.Mapping) bool {
		return m.Start < span.End+image.HoleGap && m.End+image.HoleGap > span.Start
	}) {
		return nil
	}
	to, err := image.Hole(span.Bytes(), p.occupied(wanted, have))
	if err != nil {
		return err
	}
	b := p.First().Batch(ctx)
	for i := range have {
		size := uintptr(have[i].Bytes())
		b.Call(unix.SYS_MREMAP, uintptr(have[i].Start), size, size, unix.MREMAP_MAYMOVE|unix.MREMAP_FIXED, uintptr(to+have[i].Start-span.Start))
	}
	return b.RunAll(ctx)
}

// moveKernelMappings moves the vDSO and its data to where the program knows
// them to be.
func (p *process) moveKernelMappings(ctx context.Context, wanted []image.Mapping) error {
	have, err := kind.KernelMappings(p.PID())
	if err != nil {
		return err
	}
	want := slices.DeleteFunc(slices.Clone(wanted), func(m image.Mapping) bool { return m.Backing != image.BackingKernel })
	if len(want) == 0 {
		return errors.New("the process has no vDSO")
	}
	if len(want) != len(have) {
		return fmt.Errorf("the process has %d kernel-provided mappings, but the destination kernel provides %d", len(want), len(have))
	}
	// By way of a place that is free in both worlds: where they are to go may
	// overlap with where they are.
	between, err := image.Hole(have[len(have)-1].End-have[0].Start, p.occupied(wanted, have))
	if err != nil {
		return err
	}
	b := p.First().Batch(ctx)
	const flags = unix.MREMAP_MAYMOVE | unix.MREMAP_FIXED
	for i := range have {
		if have[i].Name != want[i].Name || have[i].Bytes() != want[i].Bytes() {
			return fmt.Errorf("the process maps %s (%d bytes) where the destination kernel provides %s (%d bytes)", want[i].Name, want[i].Bytes(), have[i].Name, have[i].Bytes())
		}
		size := uintptr(have[i].Bytes())
		b.Call(unix.SYS_MREMAP, uintptr(have[i].Start), size, size, flags, uintptr(between+have[i].Start-have[0].Start))
	}
	for i := range want {
		size := uintptr(want[i].Bytes())
		b.Call(unix.SYS_MREMAP, uintptr(between+have[i].Start-have[0].Start), size, size, flags, uintptr(want[i].Start))
	}
	return b.RunAll(ctx)
}

// redirect has the vDSO that the program was born with lead to this kernel's. It is memory like other if the program has moved between
// kernels before; otherwise it is the source's, whose place is free here.
func (b *builder) redirect(ctx context.Context, p *process, m *image.Memory) error {
	kernels, err := kind.KernelMappings(p.PID())
	if err != nil {
		return err
	}
	here := slices.IndexFunc(kernels, isVDSO)
	if here < 0 {
		return errors.New("the destination kernel provides no vDSO")
	}
	lead := func(code []byte, at uint64) error {
		redirected, err := vdso.Redirect(code, b.host.machine.VDSO.Code, kernels[here].Start)
		if err != nil {
			return err
		}
		return p.WriteMemory(uintptr(at), redirected)
	}
	born := vdsoOf(m.Auxv)
	if first := m.At(born); first != nil && first.Backing == image.BackingAnonymous {
		const most = 1 << 20 // what is behind it may have become one with it
		code := make([]byte, min(first.End-born, most))
		if err := p.ReadMemory(uintptr(born), code); err != nil {
			return err
		}
		return lead(code, born)
	}
	at := slices.IndexFunc(m.Mappings, isVDSO)
	if at < 0 {
		return nil // the program has unmapped it
	}
	place, thread := m.Mappings[at].AddressRange, p.First()
	if code := b.config.Inventory.Host.VDSO.Code; uint64(len(code)) > place.Bytes() { // behind it may be the code of our calls
		return fmt.Errorf("the source vDSO is %d bytes, but the process maps only %d", len(code), place.Bytes())
	}
	const flags = unix.MAP_PRIVATE | unix.MAP_ANONYMOUS | unix.MAP_FIXED_NOREPLACE
	if _, err := thread.Syscall(ctx, unix.SYS_MMAP, uintptr(place.Start), uintptr(place.Bytes()), unix.PROT_READ|unix.PROT_WRITE, flags, ^uintptr(0), 0); err != nil {
		return fmt.Errorf("mapping memory for the source vDSO: %w", err)
	}
	if err := lead(b.config.Inventory.Host.VDSO.Code, place.Start); err != nil {
		return err
	}
	_, err = thread.Syscall(ctx, unix.SYS_MPROTECT, uintptr(place.Start), uintptr(place.Bytes()), unix.PROT_READ|unix.PROT_EXEC)
	return err
}

func isVDSO(m image.Mapping) bool { return m.Backing == image.BackingKernel && m.Name == "[vdso]" }

// vdsoOf is where a program was told that its vDSO is (AT_SYSINFO_EHDR, getauxval(3)).
func vdsoOf(auxv []byte) uint64 {
	const sysinfoEHDR = 33
	for ; len(auxv) >= 16; auxv = auxv[16:] {
		if binary.NativeEndian.Uint64(auxv) == sysinfoEHDR {
			return binary.NativeEndian.Uint64(auxv[8:])
		}
	}
	return 0
}
