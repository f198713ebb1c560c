package task

import (
	"math"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// Limits handles resource limits (getrlimit(2)). Raising a hard limit needs
// CAP_SYS_RESOURCE, which an agent need not have.
var Limits = kind.Process{
	Name:    "resource limits",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		all, err := d.Proc.Limits()
		if err != nil {
			return err
		}
		for _, l := range all {
			d.Process.Limits = append(d.Process.Limits, image.Limit{Soft: l.Soft, Hard: l.Hard})
		}
		return nil
	},
	Check: func(c *kind.Check, p *image.Process) {
		if kind.OwnCapabilities()&(1<<unix.CAP_SYS_RESOURCE) != 0 {
			return
		}
		for number, l := range p.Limits {
			if most := kind.OwnHardLimit(number); l.Hard > most {
				c.BlockUnless(c.Consent, migrate.CodePrivilege, "raise this limit for the destination agent, or give it CAP_SYS_RESOURCE", "the hard %s of process %d is %s, but the destination agent can grant at most %s", limitName(number), p.PID, limitText(l.Hard), limitText(most))
			}
		}
	},
	Restore: func(r *kind.ProcessRestore) error { return setLimits(r, false) },
}

// Headroom raises them while the shell may. They are lowered last, which anybody may: a process can have more than they allow by now.
var Headroom = kind.Process{
	Name:    "resource limits",
	Restore: func(r *kind.ProcessRestore) error { return setLimits(r, true) },
}

// agentLimits is what the agent can grant.
type agentLimits struct {
	privileged bool
	hard       [procfs.LimitCount]uint64
}

var agentLimitsOf = kind.PerRestore(func() *func() *agentLimits {
	return new(sync.OnceValue(func() *agentLimits {
		l := &agentLimits{privileged: kind.OwnCapabilities()&(1<<unix.CAP_SYS_RESOURCE) != 0}
		for number := range l.hard {
			l.hard[number] = kind.OwnHardLimit(number)
		}
		return l
	}))
})

func setLimits(r *kind.ProcessRestore, wide bool) error {
	agent := (*agentLimitsOf(r))()
	privileged := agent.privileged
	// A workload's skeleton may lack the capability that the agent has.
	outside := r.Namespace.Managed() && privileged
	if outside {
		if err := r.Flush(); err != nil {
			return err
		}
	}
	for number, l := range r.Process.Limits {
		own := uint64(math.MaxUint64)
		if number < len(agent.hard) {
			own = agent.hard[number]
		}
		if !privileged {
			l.Hard = min(l.Hard, own)
		}
		if wide {
			l.Soft, l.Hard = math.MaxUint64, max(l.Hard, own)
		}
		if wide && number == unix.RLIMIT_CORE { // root would write it, wherever the image says that it is
			l.Soft = 0
		}
		limit := unix.Rlimit{Cur: min(l.Soft, l.Hard), Max: l.Hard}
		if outside = outside && unix.Prlimit(r.Shell.First().TID(), number, &limit, nil) == nil; !outside {
			r.Queue().Add(func(b *parasite.Batch) {
				b.Call(unix.SYS_PRLIMIT64, 0, uintptr(number), parasite.Struct(b, &kind.LimitABI{Soft: limit.Cur, Hard: limit.Max}), 0)
			})
		}
	}
	return nil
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
