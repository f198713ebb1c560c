package ipc

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// A semaphoreUser is a process that uses the first semaphore of a set when it is told to.
type semaphoreUser struct {
	t       *testing.T
	pid     int
	in      io.WriteCloser
	out     *bufio.Reader
	command *exec.Cmd
}

func startSemaphoreUser(t *testing.T) *semaphoreUser {
	t.Helper()
	c := exec.Command("python3", "-c", `
import ctypes, struct, sys
libc = ctypes.CDLL(None)
for line in sys.stdin:
    print(libc.semop(int(line), struct.pack("Hhh", 0, 1, 0), 1), flush=True)
`)
	in, err := c.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	u := &semaphoreUser{t, c.Process.Pid, in, bufio.NewReader(out), c}
	t.Cleanup(u.end)
	return u
}

func (u *semaphoreUser) use(set int) {
	u.t.Helper()
	fmt.Fprintln(u.in, set)
	if said, err := u.out.ReadString('\n'); err != nil || said != "0\n" {
		u.t.Fatalf("using semaphores %d: %q, %v", set, said, err)
	}
}

func (u *semaphoreUser) end() {
	u.in.Close()
	_ = u.command.Wait() // may be repeated
}

// makeSet makes semaphores as a user, in the name of the calling thread.
func makeSet(t *testing.T, uid, count int) int {
	t.Helper()
	setUser := func(uid int) {
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, ^uintptr(0), uintptr(uid), ^uintptr(0)); errno != 0 {
			t.Fatal(errno)
		}
	}
	setUser(uid)
	id, _, errno := unix.Syscall(unix.SYS_SEMGET, unix.IPC_PRIVATE, uintptr(count), 0o666)
	setUser(0)
	if errno != 0 {
		t.Fatal(errno)
	}
	return int(id)
}

// What belongs to a tree is found out by who has used it, of whom the kernel knows only the last one.
func TestSystemV(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	runtime.LockOSThread() // which ends with the test
	if err := unix.Unshare(unix.CLONE_NEWIPC); err != nil {
		t.Fatal(err)
	}
	reader, err := kstate.NewIPCReader()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	tree, other, gone := startSemaphoreUser(t), startSemaphoreUser(t), startSemaphoreUser(t)
	const stranger = 12
	type found struct {
		code migrate.Code
		text string // of the detail
	}
	sets := []struct {
		name        string
		id          int
		first, last *semaphoreUser
		want, blind found // with BTF and without
		goes        bool
	}{
		{
			"its own", makeSet(t, 0, 1), nil, tree,
			found{},
			found{migrate.CodeProcessState, "cannot determine on this kernel which other processes use"},
			true,
		},
		{
			"used by another one before", makeSet(t, 0, 1), other, tree,
			found{migrate.CodeOutsideEnd, fmt.Sprintf("both the process and process %d", other.pid)},
			found{migrate.CodeProcessState, "cannot determine on this kernel which other processes use"},
			false,
		},
		{
			"another user's", makeSet(t, stranger, 1), nil, tree,
			found{migrate.CodeDegraded, "belongs to another user"},
			found{migrate.CodeProcessState, "cannot determine on this kernel which other processes use"},
			true,
		},
		{
			"used by who had the number of one of the tree", makeSet(t, stranger, 1), nil, gone,
			found{},
			found{migrate.CodeProcessState, "cannot determine on this kernel which other processes use"},
			false,
		},
		{"too many of another user's", makeSet(t, stranger, 5000), nil, tree, found{}, found{}, false},
		{
			"not used", makeSet(t, 0, 1), nil, nil,
			found{migrate.CodeDegraded, "its last user has exited"},
			found{migrate.CodeDegraded, "its users cannot be determined"},
			false,
		},
	}
	for _, blind := range []bool{false, true} {
		d := kind.NewTreeDump(image.Host{}, kind.Readers{IPC: reader}, nil)
		if blind {
			d = kind.NewTreeDump(image.Host{}, kind.Readers{}, nil)
		}
		for _, s := range sets {
			if s.first != nil && !blind {
				s.first.use(s.id)
			}
		}
		if err := NoticeSystemV(d, []int{tree.pid}); err != nil {
			t.Fatal(err)
		}
		if !blind {
			for _, s := range sets {
				if s.last != nil {
					s.last.use(s.id)
				}
			}
			gone.end()
		}
		d.Image = &image.Image{}
		for _, pid := range []int{tree.pid, gone.pid} {
			d.Image.Processes = append(d.Image.Processes, image.Process{PID: pid, Threads: []image.Thread{{TID: pid}}})
		}
		if err := dumpSystemV(d); err != nil {
			t.Fatal(err)
		}
		for _, s := range sets {
			want := s.want
			if blind {
				want = s.blind
			}
			var got []migrate.Finding
			for _, f := range d.Blockers {
				if strings.Contains(f.Detail+" ", fmt.Sprintf("semaphore set %d ", s.id)) {
					got = append(got, f)
				}
			}
			if want == (found{}) != (len(got) == 0) || len(got) > 1 || len(got) == 1 && (got[0].Code != want.code || !strings.Contains(got[0].Detail, want.text)) {
				t.Errorf("%s, without BTF: %t: %v instead of %v", s.name, blind, got, want)
			}
			goes := slices.ContainsFunc(d.Image.Semaphores, func(i image.SemaphoreSet) bool { return i.ID == s.id })
			if goes != (s.goes && !blind) {
				t.Errorf("%s, without BTF: %t: it goes along: %t", s.name, blind, goes)
			}
		}
	}
}

// What is being made when a restore is given up is known afterwards, so that it can be removed.
func TestMakeIdentified(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	tracer := parasite.NewTracer()
	defer tracer.Close()
	p, err := tracer.Launch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	id, _, errno := unix.Syscall(unix.SYS_SEMGET, unix.IPC_PRIVATE, 1, 0o600)
	if errno != 0 {
		t.Fatal(errno)
	}
	if err := removeSemaphores(int(id)); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	r := &kind.TreeRestore{}
	r.Processes = []*kind.ProcessRestore{{TreeRestore: r, Ctx: ctx, Shell: p, Process: &image.Process{PID: p.PID()}}}
	o := &image.SystemV{ID: int(id) + places}
	err = makeIdentified(r, o, "sem_next_id", removeSemaphores, func(b *parasite.Batch) int {
		b.Call(unix.SYS_NANOSLEEP, parasite.Struct(b, &unix.Timespec{Nsec: 2e8}), 0) // so long that who does not wait misses the rest
		return b.Call(unix.SYS_SEMGET, unix.IPC_PRIVATE, 1, 0o600)
	})
	if err != nil {
		t.Error(err)
	}
	if err := removeSemaphores(o.ID); err != nil {
		t.Errorf("removing them: %v", err)
	}
}

func TestSegmentOfReusedPID(t *testing.T) {
	d := &sysvDump{TreeDump: &kind.TreeDump{PIDs: []int{1}}, pids: []int{1, 2}, began: 100} // 2 is a zombie
	for line, want := range map[string]bool{
		"2 0 100 0": true, "2 2 99 99": false,
		"3 1 50 100": true, "3 1 50 99": false, "3 3 100 100": false,
	} {
		if got := d.hasUsed(sysvObject{[]string{"cpid", "lpid", "ctime", "dtime"}, strings.Fields(line)}); got != want {
			t.Errorf("segment %q: used %t, want %t", line, got, want)
		}
	}
}
