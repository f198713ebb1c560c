package target_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/cpu"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/parasite"
)

// withStopped calls f while the process is stopped by ptrace.
func withStopped(t *testing.T, pid int, f func(*parasite.Process) error) {
	t.Helper()
	tracer := parasite.NewTracer()
	p, err := tracer.Seize(pid)
	if err == nil {
		err = p.Stop(t.Context())
	}
	if err == nil {
		err = f(p)
	}
	if err := errors.Join(err, tracer.Close()); err != nil {
		t.Fatal(err)
	}
}

// The image claims a CPU that keeps the AVX registers at another offset.
func TestOtherXSaveLayout(t *testing.T) {
	const here, there, size = 576, 1024, 256
	f := honest(t)(t)
	f.Surroundings = image.Surroundings{}
	if f.Host.CPU.XStateMask&4 == 0 {
		testenv.Missing(t, errors.New("the CPU has no AVX"))
	}
	registers := bytes.Repeat([]byte{0xa5}, size)
	f.thread.XState = slices.Concat(f.thread.XState[:512], []byte{7}, make([]byte, there-513), registers)
	f.Host.CPU.XStateMask, f.Host.CPU.XStateBytes = 7, there+size
	f.Host.CPU.XStateLayout = map[int]image.XStateComponent{2: {Offset: there, Bytes: size}}

	t.Run("converted", func(t *testing.T) {
		d := newDestination(t)
		if _, refused := d.tell(migrate.Options{}, f, f, f); refused != "" {
			t.Fatal(refused)
		}
		pids, err := freezer.At(filepath.Join(d.groups, "test")).Processes()
		if err != nil || len(pids) != 1 {
			t.Fatal(pids, err)
		}
		withStopped(t, pids[0], func(p *parasite.Process) error {
			state, err := p.First().XState()
			if err == nil && !bytes.Equal(state[here:][:size], registers) {
				t.Errorf("the AVX registers are %x", state[here:][:size])
			}
			return err
		})
	})
	t.Run("in a signal handler", func(t *testing.T) {
		f.thread.AltStack = image.AltStack{Pointer: image.PageSize, Bytes: 1 << 47}
		if _, refused := newDestination(t).tell(migrate.Options{}, f, f, f); !strings.Contains(refused, "signal handler") {
			t.Errorf("refusal = %q", refused)
		}
	})
}

// Both programs end up in pause(2), near a signal frame; in the second it is stale.
func TestSignalHandlerDetection(t *testing.T) {
	for handler, want := range map[string]bool{"pause": true, "getpid": false} {
		program := "import ctypes, os; libc = ctypes.CDLL(None); libc.signal(10, libc." + handler + "); os.kill(os.getpid(), 10); libc.pause()"
		pid := startProgram(t, os.DevNull, needPython(t), "-c", program)
		await(t, func() bool { return countThreads(pid, 'S', []string{"34 "}) == 1 })
		withStopped(t, pid, func(p *parasite.Process) error {
			const below, above = 16 << 10, 2 << 10
			stack, address := make([]byte, below+above), p.First().Registers().Rsp-below
			blocked, err := p.First().SignalMask()
			err = errors.Join(err, p.ReadMemory(uintptr(address), stack))
			if got := cpu.InSignalHandler(stack, address, blocked); got != want {
				t.Errorf("handler %s: got %t", handler, got)
			}
			return err
		})
	}
}

func TestMissingCPUFeatureHint(t *testing.T) {
	f := honest(t)(t)
	f.Surroundings = image.Surroundings{}
	f.Host.CPU.Flags = append(f.Host.CPU.Flags, "avx_future", "hwp", "ida", "tme")
	a := newDestination(t).do(order{Do: "reserve", Inventory: f.encoded()})
	if len(a.Blockers) != 1 || !strings.HasSuffix(a.Blockers[0].Hint, "--ignore-cpu-features avx_future") {
		t.Fatal(a.Error, a.Blockers)
	}
	if _, refused := newDestination(t).tell(migrate.Options{IgnoreCPUFeatures: []string{"avx_future"}}, f, f, f); refused != "" {
		t.Error(refused)
	}
}

// TestOtherKernel shows that the source obeys this request.
func TestOtherBootLeavesVDSO(t *testing.T) {
	host := newSource(t)
	pid := startProgram(t, os.DevNull, "sleep", "1000")
	await(t, func() bool { return countThreads(pid, 'S', []string{"230 "}) == 1 })
	for _, other := range []bool{false, true} {
		t.Run(fmt.Sprint(other), func(t *testing.T) {
			m, err := image.Decode(inventoryOf(t, host, pid, migrate.Options{}), nil)
			if err != nil {
				t.Fatal(err)
			}
			if other {
				m.Host.BootID = "another boot"
			}
			d := newDestination(t)
			d.reserve((&forgery{Image: m, t: t}).encoded(), migrate.Options{})
			d.send(order{Do: "receive"})
			if welcome, err := wire.ReadReply(d.pages); err != nil || welcome.OtherKernel != other {
				t.Errorf("welcome = %+v, %v", welcome, err)
			}
			d.pages.Close()
			d.answer()
			d.do(order{Do: "release"})
		})
	}
}
