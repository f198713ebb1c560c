package task

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/cpu"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

const hintSameCPU = "choose a host with the same CPU model"

// checkCPU compares what a program may have detected at startup with this host's CPU.
func checkCPU(c *kind.Check) {
	from, to := c.Source.CPU, c.Host.CPU
	missing := cpu.Missing(from, to)
	blocking := slices.DeleteFunc(slices.Clone(missing), func(name string) bool { return slices.Contains(c.IgnoreCPUFeatures, name) })
	if len(blocking) > 0 {
		detail := strings.Join(blocking, " ")
		if lost := from.XStateMask &^ to.XStateMask; lost != 0 {
			detail += fmt.Sprintf(" (XSAVE components %#x)", lost)
		}
		c.Block(migrate.CodeCPU, "choose a host with these features or, if the program never uses them, pass --ignore-cpu-features "+strings.Join(missing, ","),
			"the destination's CPU lacks %s", detail)
	} else if len(missing) > 0 {
		c.Warn(migrate.CodeCPU, "", "the destination's CPU lacks %s: the process gets SIGILL if it uses these features", strings.Join(missing, " "))
	}
	if to.XStateBytes > from.XStateBytes {
		c.Warn(migrate.CodeCPU, hintSameCPU+" if the program uses small signal stacks or saves registers itself",
			"the destination's XSAVE area is larger (%d bytes, %d on the source): buffers that the program sized at startup may be too small", to.XStateBytes, from.XStateBytes)
	}
}

// checkRegisters reports state that this host's CPU cannot hold. No option overrides it.
func checkRegisters(c *kind.Check, p *image.Process) {
	if p.XFeatures&^c.Host.CPU.XStateMask != 0 {
		c.Block(migrate.CodeCPU, hintSameCPU, "process %d has enabled AMX, which the destination's CPU lacks", p.PID)
	}
	if p.Memory.Keys != 0 && !slices.Contains(c.Host.CPU.Flags, "ospke") {
		c.Block(migrate.CodeCPU, hintSameCPU, "process %d uses memory protection keys, which the destination's CPU lacks", p.PID)
	}
	for i := range p.Threads {
		if _, err := cpu.Convert(p.Threads[i].XState, c.Source.CPU, c.Host.CPU); err != nil {
			c.Block(migrate.CodeCPU, hintSameCPU, "thread %d of process %d: %v", p.Threads[i].TID, p.PID, err)
			return
		}
	}
}

// localCPU caches the description of this host's CPU: CPUID traps in a virtual machine.
var localCPU struct {
	mu    sync.Mutex
	value image.CPU
}

// describeCPU describes this host's CPU, given any stopped thread.
func describeCPU(thread *parasite.Thread) (image.CPU, error) {
	localCPU.mu.Lock()
	defer localCPU.mu.Unlock()
	if c := &localCPU.value; c.XStateBytes == 0 {
		info, infoErr := os.ReadFile("/proc/cpuinfo")
		state, err := thread.XState()
		if err = errors.Join(err, infoErr); err != nil {
			return image.CPU{}, err
		}
		c.Vendor, c.Flags = parseCPUInfo(string(info))
		cpu.Describe(c, state)
	}
	return localCPU.value, nil
}

// xsaveFormats compares the source's XSAVE format with this host's, once for all threads.
type xsaveFormats struct {
	once                 sync.Once
	same, framesPortable bool
}

var formatsOf = kind.PerRestore(kind.Zero[xsaveFormats])

// RestoreXState sets a thread's floating-point and vector registers.
func RestoreXState(r *kind.ProcessRestore, t *image.Thread, thread *parasite.Thread) error {
	local, err := describeCPU(thread)
	if err != nil {
		return err
	}
	formats := formatsOf(r)
	formats.once.Do(func() {
		formats.same, formats.framesPortable = cpu.SameFormat(r.Image.Host.CPU, local), cpu.SignalFramesPortable(r.Image.Host.CPU, local)
	})
	state := t.XState
	if !formats.same || len(state) != local.XStateBytes {
		if state, err = cpu.Convert(state, r.Image.Host.CPU, local); err != nil {
			return fmt.Errorf("%w; %s", err, hintSameCPU)
		}
	}
	if !formats.framesPortable && inSignalHandler(r, t) {
		return errors.New("a signal handler is running, and the destination's CPU cannot restore the registers saved on its stack; try again, or " + hintSameCPU)
	}
	return thread.SetXState(state)
}

func inSignalHandler(r *kind.ProcessRestore, t *image.Thread) bool {
	const searchBytes = 64 << 10
	regs, err := RegistersOf(t.Registers)
	if err != nil {
		return false // reported when the registers are set
	}
	if regs.Rsp-t.AltStack.Pointer < t.AltStack.Bytes {
		return true
	}
	mapping := r.Process.Memory.At(regs.Rsp)
	if mapping == nil || t.SignalMask == 0 {
		return false
	}
	stack := make([]byte, min(mapping.End-regs.Rsp, searchBytes))
	return r.Shell.ReadMemory(uintptr(regs.Rsp), stack) == nil && cpu.InSignalHandler(stack, regs.Rsp, t.SignalMask)
}

// parseCPUInfo reads the vendor and the features, sorted, of the first processor
// in /proc/cpuinfo.
func parseCPUInfo(text string) (vendor string, flags []string) {
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(line, ":")
		switch strings.TrimSpace(name) {
		case "vendor_id":
			vendor = strings.TrimSpace(value)
		case "flags":
			flags = strings.Fields(value)
			slices.Sort(flags)
			return vendor, slices.Compact(flags)
		}
	}
	return vendor, nil
}
