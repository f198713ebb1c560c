package parasite

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
)

// Strip takes the last memory of ours out of a launched process: its scratch
// memory, by a call from which the leader does not return. No calls can be made in
// the process after that; registers, vector states and signal masks can be set,
// and whatever the registers say of an interrupted system call holds after
// Detach.
func (p *Process) Strip(ctx context.Context) error { return p.strip(ctx, (*Thread).callPlainly) }

// StripByStep is Strip with one stop instead of three. The leader must neither block nor ignore SIGTRAP, nor have one pending.
func (p *Process) StripByStep(ctx context.Context) error { return p.strip(ctx, (*Thread).stepCall) }

func (p *Process) strip(ctx context.Context, makeCall func(*Thread, context.Context, *Call) error) error {
	return p.tracer.Do(func() error {
		if !p.scratch.mapped() { // by another one with the same memory
			return nil
		}
		call := unmap(p.scratch.Code, ScratchBytes)
		if err := makeCall(p.First(), ctx, &call); err != nil {
			return err
		}
		*p.scratch = Scratch{}
		return call.Err()
	})
}

// syscallAddress is that of an instruction that enters the kernel: in the scratch memory, if a launched process has that.
func (p *Process) syscallAddress() (uintptr, error) {
	if p.launched && p.scratch.mapped() {
		return p.scratch.Code + syscallOffset(), nil
	}
	return p.syscallInVDSO()
}

// syscallInVDSO is the address of an instruction in the target that enters the kernel.
func (p *Process) syscallInVDSO() (uintptr, error) {
	m, err := p.findVDSO()
	if err != nil {
		return 0, err
	}
	code := make([]byte, m.end-m.start)
	if err := p.ReadMemory(m.start, code); err != nil {
		return 0, err
	}
	if i := bytes.Index(code, syscallInstruction); i >= 0 {
		return m.start + uintptr(i), nil
	}
	return 0, fmt.Errorf("process %d has no vDSO with a syscall instruction", p.pid)
}

// findVDSO returns an empty mapping if there is none.
func (p *Process) findVDSO() (mapping, error) {
	if m, ok := p.queryVDSO(); ok {
		return m, nil
	}
	path := p.path("maps")
	maps, err := os.ReadFile(path)
	if err != nil {
		return mapping{}, err
	}
	for line := range strings.Lines(string(maps)) {
		m, err := parseMapping(line)
		if err != nil {
			return mapping{}, fmt.Errorf("reading %s: %w", path, err)
		}
		if m.name == "[vdso]" {
			return m, nil
		}
	}
	return mapping{}, nil
}
