package resource

import (
	"math"
	"strconv"
	"structs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// limits: resource limits (getrlimit(2)). Raising a hard limit needs
// CAP_SYS_RESOURCE, which an agent need not have.
var limits = processKind{
	name: "resource limits",
	dump: func(d *ProcessDump) error {
		all, err := d.Proc.Limits()
		if err != nil {
			return err
		}
		for _, l := range all {
			d.Process.Limits = append(d.Process.Limits, image.Limit{Soft: l.Soft, Hard: l.Hard})
		}
		return nil
	},
	check: func(c *Check, p *image.Process) {
		if ownCapabilities()&(1<<unix.CAP_SYS_RESOURCE) != 0 {
			return
		}
		for number, l := range p.Limits {
			if most := ownHardLimit(number); l.Hard > most {
				c.Degrade(c.AllowDegraded, migrate.CodePrivilege, "raise this limit for the destination agent, or give it CAP_SYS_RESOURCE", "the hard %s of process %d is %s, but the destination agent can grant at most %s", limitName(number), p.PID, limitText(l.Hard), limitText(most))
			}
		}
	},
	restore: func(r *ProcessRestore) error { return r.setLimits(false) },
}

// headroom raises them while the shell may. They are lowered last, which anybody may: a process can have more than they allow by now.
var headroom = processKind{
	name:    "resource limits",
	restore: func(r *ProcessRestore) error { return r.setLimits(true) },
}

func (r *ProcessRestore) setLimits(wide bool) error {
	privileged := ownCapabilities()&(1<<unix.CAP_SYS_RESOURCE) != 0
	b := r.batch()
	for number, l := range r.Process.Limits {
		own := ownHardLimit(number)
		if !privileged {
			l.Hard = min(l.Hard, own)
		}
		if wide {
			l.Soft, l.Hard = math.MaxUint64, max(l.Hard, own)
		}
		if wide && number == unix.RLIMIT_CORE { // root would write it, wherever the image says that it is
			l.Soft = 0
		}
		b.Call(unix.SYS_PRLIMIT64, 0, uintptr(number), parasite.Struct(b, &limitABI{soft: min(l.Soft, l.Hard), hard: l.Hard}), 0)
	}
	return b.RunAll(r.Ctx)
}

// limitABI is struct rlimit64 (include/uapi/linux/resource.h).
type limitABI struct {
	_    structs.HostLayout
	soft uint64
	hard uint64
}

// ownHardLimit is the most that a shell, which inherits the agent's limits, can have.
func ownHardLimit(number int) uint64 {
	var l unix.Rlimit
	if number >= procfs.LimitCount || unix.Getrlimit(number, &l) != nil {
		return math.MaxUint64
	}
	return l.Max
}

// limitName returns the name of a resource limit (include/uapi/asm-generic/resource.h).
func limitName(number int) string {
	names := [procfs.LimitCount]string{
		"CPU", "FSIZE", "DATA", "STACK", "CORE", "RSS", "NPROC", "NOFILE",
		"MEMLOCK", "AS", "LOCKS", "SIGPENDING", "MSGQUEUE", "NICE", "RTPRIO", "RTTIME",
	}
	if number >= len(names) {
		return "limit " + strconv.Itoa(number)
	}
	return "RLIMIT_" + names[number]
}

func limitText(n uint64) string {
	if n == math.MaxUint64 {
		return "unlimited"
	}
	return strconv.FormatUint(n, 10)
}
