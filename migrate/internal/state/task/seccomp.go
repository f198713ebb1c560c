package task

import (
	"bytes"
	"errors"
	"fmt"
	"structs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// Seccomp handles filters and strict mode. The tracer suspends them while it makes
// remote calls; they hold again when it lets go.
var Seccomp = kind.Process{
	Name:    "seccomp filters",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		for t := range d.Distinct(func(to, from *image.Thread) { to.SeccompStrict, to.Filters = from.SeccompStrict, from.Filters }) {
			status, err := d.Status(t.TID)
			if err != nil {
				return err
			}
			switch status.Seccomp {
			case unix.SECCOMP_MODE_STRICT:
				t.SeccompStrict = true
			case unix.SECCOMP_MODE_FILTER:
				if err := dumpFilters(d, t); err != nil {
					return err
				}
			}
		}
		return nil
	},
	Restore: func(r *kind.ProcessRestore) error {
		// Those that all threads begin with are installed once, so that later ones can be installed for all, too.
		common := r.Process.Threads[0].Filters
		for i := range r.Process.Threads {
			own, n := r.Process.Threads[i].Filters, 0
			for n < min(len(own), len(common)) && equalFilters(own[n], common[n]) {
				n++
			}
			common = common[:n]
		}
		err := installFilters(r, r.Process.Threads[0].TID, common, unix.SECCOMP_FILTER_FLAG_TSYNC)
		for i := 0; i < len(r.Process.Threads) && err == nil; i++ {
			t := &r.Process.Threads[i]
			err = installFilters(r, t.TID, t.Filters[len(common):], 0)
		}
		return err
	},
}

func equalFilters(a, b image.Filter) bool {
	return a.Flags == b.Flags && bytes.Equal(a.Program, b.Program)
}

// Flags of a filter that can be given again; the others act at installation.
const keptFilterFlags = unix.SECCOMP_FILTER_FLAG_LOG | unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW

func dumpFilters(d *kind.ProcessDump, t *image.Thread) error {
	thread := d.Target.Thread(t.TID)
	for index := 0; ; index++ {
		program, flags, err := thread.SeccompFilter(index)
		if errors.Is(err, parasite.ErrNoFilter) {
			break
		}
		if err != nil {
			return fmt.Errorf("thread %d: %w", t.TID, err)
		}
		for _, in := range program {
			if in.Code == unix.BPF_RET|unix.BPF_K && in.K&unix.SECCOMP_RET_ACTION_FULL == unix.SECCOMP_RET_USER_NOTIF {
				d.Block(migrate.CodeProcessState, "restart the program without the seccomp supervisor; a filter cannot be removed from a running process", "the seccomp filter of thread %d delegates to a supervisor process (SECCOMP_RET_USER_NOTIF)", t.TID)
			}
		}
		t.Filters = append(t.Filters, image.Filter{Program: encodeFilter(program), Flags: flags & keptFilterFlags})
	}
	return nil
}

// encodeFilter writes a program as the kernel's array of struct sock_filter.
func encodeFilter(program []unix.SockFilter) []byte {
	out := make([]byte, 0, 8*len(program))
	for _, in := range program {
		out = append(out, byte(in.Code), byte(in.Code>>8), in.Jt, in.Jf, byte(in.K), byte(in.K>>8), byte(in.K>>16), byte(in.K>>24))
	}
	return out
}

// filterProgram is struct sock_fprog (include/uapi/linux/filter.h).
type filterProgram struct {
	_      structs.HostLayout
	length uint16
	filter uintptr
}

func installFilters(r *kind.ProcessRestore, tid int, filters []image.Filter, flags uintptr) error {
	const setModeFilter = 1
	b := r.Shell.Thread(tid).Batch(r.Ctx)
	for _, f := range filters {
		program := filterProgram{length: uint16(len(f.Program) / 8), filter: b.Bytes(f.Program)}
		b.Call(unix.SYS_SECCOMP, setModeFilter, flags|uintptr(f.Flags), parasite.Struct(b, &program))
	}
	if err := b.RunAll(r.Ctx); err != nil {
		return fmt.Errorf("thread %d: %w", tid, err)
	}
	return nil
}

// enterStrict puts threads into strict mode: nothing can be called after that.
func enterStrict(r *kind.ProcessRestore) error {
	for i := range r.Process.Threads {
		if t := &r.Process.Threads[i]; t.SeccompStrict {
			if _, err := r.Shell.Thread(t.TID).PlainSyscall(r.Ctx, unix.SYS_PRCTL, unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_STRICT); err != nil {
				return fmt.Errorf("thread %d: %w", t.TID, err)
			}
		}
	}
	return nil
}
