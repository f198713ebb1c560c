package task

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
	"github.com/pagurus-project/pagurus/parasite"
)

// TestCheckHost compares machines that differ in one thing.
func TestCheckHost(t *testing.T) {
	describe := func() image.Host {
		return image.Host{
			Kernel: "6.1", CPU: image.CPU{Flags: []string{"avx2", "fpu", "hypervisor"}, XStateMask: 7},
			VDSO: image.VDSO{Parts: []image.VDSOPart{{Name: "[vdso]", Bytes: 8192}}, Digest: []byte{1}},
		}
	}
	for _, tt := range []struct {
		name   string
		change func(here *image.Host)
		code   migrate.Code
		text   string
	}{
		{"equal", func(*image.Host) {}, "", ""},
		{"more features", func(h *image.Host) { h.CPU.Flags, h.CPU.XStateMask = append(h.CPU.Flags, "sse"), 0xff }, "", ""},
		{"a feature that no program uses", func(h *image.Host) { h.CPU.Flags = h.CPU.Flags[:2] }, "", ""},
		{"feature", func(h *image.Host) { h.CPU.Flags = h.CPU.Flags[1:] }, migrate.CodeCPU, "avx2"},
		{"vector state", func(h *image.Host) { h.CPU.XStateMask = 3 }, migrate.CodeCPU, "0x4"},
		{"vDSO code", func(h *image.Host) { h.VDSO.Digest = []byte{2} }, migrate.CodeVDSO, "6.1"},
		{"vDSO parts", func(h *image.Host) { h.VDSO.Parts = nil }, migrate.CodeVDSO, "6.1"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := &kind.Check{Findings: &kind.Findings{}, Source: describe(), Host: describe()}
			tt.change(&c.Host)
			CheckHost(c)
			kindtest.OnlyBlocker(t, c.Blockers, tt.code, tt.text)
		})
	}
}

// TestCheckCode has a thread that would run 32-bit code if it went on. It does
// not, for not every kernel lets it.
func TestCheckCode(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	tracer := parasite.NewTracer()
	t.Cleanup(func() { _ = tracer.Close() })
	p, err := tracer.Seize(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	if err := p.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	thread := p.First()
	d := &kind.TreeDump{Findings: &kind.Findings{}}
	if err := CheckCode(d, []*parasite.Process{p}); err != nil {
		t.Errorf("64-bit code: %v", err)
	}
	regs := thread.Registers()
	regs.Cs = 0x23 // __USER32_CS
	if err := thread.SetRegisters(regs); err != nil {
		t.Fatal(err)
	}
	err = CheckCode(d, []*parasite.Process{p})
	_, callErr := thread.Syscall(t.Context(), unix.SYS_GETPID)
	if !errors.Is(err, parasite.ErrCompat) || !errors.Is(callErr, parasite.ErrCompat) {
		t.Errorf("32-bit code: %v, and a call in it: %v", err, callErr)
	}
	kindtest.OnlyBlocker(t, d.Blockers, migrate.CodeCompat, fmt.Sprint(p.PID()))
	// It must not go on.
	if err := errors.Join(cmd.Process.Kill(), p.Detach()); err != nil {
		t.Fatal(err)
	}
}
