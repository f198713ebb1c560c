package mm

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// knowsAdvice reports whether this kernel has an advice of madvise(2). It validates the advice before an empty range succeeds.
func knowsAdvice(advice uintptr) bool {
	_, _, errno := unix.Syscall(unix.SYS_MADVISE, 0, 0, advice)
	return errno != unix.EINVAL
}

func knowsSeals() bool {
	_, _, errno := unix.Syscall(sysMseal, 0, 0, 0)
	return errno != unix.ENOSYS
}

// knowsPolicy does the same for a mode of mbind(2), with its flags.
func knowsPolicy(mode uint32) bool {
	_, _, errno := unix.Syscall6(unix.SYS_MBIND, 0, 0, uintptr(mode), 0, 0, 0)
	return !errors.Is(errno, unix.EINVAL)
}

// checkFeatures reports properties of a process's mappings that this kernel lacks.
func checkFeatures(c *kind.Check, p *image.Process) {
	var flags image.VMFlags
	for i := range p.Memory.Mappings {
		if m := &p.Memory.Mappings[i]; m.Backing != image.BackingKernel {
			flags |= m.Flags
		}
	}
	holder := fmt.Sprintf("process %d", p.PID)
	for _, a := range advice {
		if flags&a.flag != 0 && !knowsAdvice(a.advice) && a.advice != unix.MADV_NOHUGEPAGE {
			c.Unsupported(holder, a.name)
		}
	}
	if flags&image.FlagSealed != 0 && !knowsSeals() {
		c.Unsupported(holder, "sealed memory (mseal)")
	}
	if len(p.Memory.Guards) > 0 && !knowsAdvice(madvGuardInstall) {
		c.Unsupported(holder, "guard pages (MADV_GUARD_INSTALL)")
	}
}

// checkPolicyModes reports NUMA policies that this kernel lacks.
func checkPolicyModes(c *kind.Check, p *image.Process) {
	var modes []uint32
	for i := range p.Threads {
		modes = append(modes, p.Threads[i].Policy.Mode)
	}
	for i := range p.Memory.Mappings {
		modes = append(modes, p.Memory.Mappings[i].Policy.Mode)
	}
	slices.Sort(modes)
	for _, mode := range slices.Compact(modes) {
		if mode != 0 && !knowsPolicy(mode) {
			c.Unsupported(fmt.Sprintf("process %d", p.PID), fmt.Sprintf("the NUMA policy %#x (set_mempolicy)", mode))
		}
	}
}
