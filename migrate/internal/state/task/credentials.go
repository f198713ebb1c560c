package task

import (
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/parasite"
)

// Credentials handles user and group ids, capabilities, secure bits and
// no_new_privs, for each thread (credentials(7), capabilities(7)). They are
// restored late: what follows needs no privileges.
var Credentials = kind.Process{
	Name:    "credentials",
	Refresh: kind.Unchanged,
	Dump: func(d *kind.ProcessDump) error {
		for t := range d.Distinct(func(to, from *image.Thread) { to.Credentials = from.Credentials }) {
			if err := dumpCredentials(d, t); err != nil {
				return err
			}
		}
		return nil
	},
	Check: func(c *kind.Check, p *image.Process) {
		// The agent cannot give what it does not have.
		const hint = "run the destination agent with these capabilities"
		var held, bounding uint64
		for i := range p.Threads {
			t := &p.Threads[i].Credentials
			held, bounding = held|t.Permitted|t.Inherit, bounding|t.Bounding
		}
		if own := kind.OwnCapabilities(); held&^own != 0 {
			c.BlockUnless(c.Consent, migrate.CodePrivilege, hint, "process %d has capabilities that the destination agent lacks: %s", p.PID, capabilityNames(held&^own))
		} else if bounding&^own != 0 {
			c.Warn(migrate.CodePrivilege, hint, "the bounding set of process %d will lose capabilities that the destination agent lacks: %s", p.PID, capabilityNames(bounding&^own))
		}
	},
	Restore: func(r *kind.ProcessRestore) error {
		own, bounding := kind.OwnCapabilities(), rights.Bounding()
		unitUsers := r.Namespace.For(r.Process.PID).User
		if unitUsers { // entering it has refilled the bounding set
			status, err := procfs.Process{PID: r.Process.PID}.Status()
			if err != nil {
				return err
			}
			bounding = status.CapBnd
		}
		return r.EachThread(func(b *parasite.Batch, t *image.Thread) {
			addCredentials(b, &t.Credentials, own, bounding, !unitUsers)
		})
	},
}

func dumpCredentials(d *kind.ProcessDump, t *image.Thread) error {
	status, err := d.Status(t.TID)
	if err != nil {
		return err
	}
	c := &t.Credentials
	c.UIDs, c.GIDs, c.Groups = status.UIDs, status.GIDs, status.Groups
	c.Effective, c.Permitted, c.Inherit = status.CapEff, status.CapPrm, status.CapInh
	c.Bounding, c.Ambient = status.CapBnd, status.CapAmb
	c.NoNewPrivs = status.NoNewPrivs
	b := d.Batch(t.TID)
	get := b.Call(unix.SYS_PRCTL, unix.PR_GET_SECUREBITS, 0, 0, 0, 0)
	d.Then(func() error {
		bits, err := b.Result(get)
		c.SecureBits = uint32(bits)
		return err
	})
	return nil
}

// mustNotHaveGained asks the kernel whether each thread may do no more than it could, whatever our calls have come to.
func mustNotHaveGained(r *kind.ProcessRestore) error {
	p := procfs.Process{PID: r.Process.PID}
	threads := slices.Collect(r.Unfinished()) // the others were checked when they were finished, but for their filters
	for i := range r.Process.Threads {
		if t := &r.Process.Threads[i]; len(t.Filters) > 0 && r.Finished[t.TID] != nil {
			threads = append(threads, t)
		}
	}
	var facts map[int]kstate.Thread
	if len(threads) > 1 {
		facts, _ = r.Threads.Threads(p) // or each status is read
	}
	classes := make(map[string]*procfs.Status)
	for _, t := range threads {
		class := facts[t.TID].Class
		if class == "" || classes[class] == nil {
			now, err := p.ThreadStatus(t.TID)
			if err != nil {
				return err
			}
			classes[class] = &now
		}
		if what := gained(t, classes[class]); what != "" {
			return fmt.Errorf("thread %d would gain privileges from the migration: %s", t.TID, what)
		}
	}
	return nil
}

// gained says in what a thread is freer than it was; empty: in nothing. Strict mode of seccomp comes later.
func gained(was *image.Thread, now *procfs.Status) string {
	c := &was.Credentials
	switch more := now.CapEff&^c.Effective | now.CapPrm&^c.Permitted | now.CapInh&^c.Inherit | now.CapBnd&^c.Bounding | now.CapAmb&^c.Ambient; {
	case now.UIDs != c.UIDs || now.GIDs != c.GIDs || !slices.Equal(slices.Sorted(slices.Values(now.Groups)), slices.Sorted(slices.Values(c.Groups))):
		return fmt.Sprintf("it has UIDs %v, GIDs %v and supplementary groups %v", now.UIDs, now.GIDs, now.Groups)
	case more != 0:
		return "it has " + capabilityNames(more)
	case c.NoNewPrivs && !now.NoNewPrivs:
		return "no_new_privs is not set"
	case len(was.Filters) > 0 && now.Seccomp != unix.SECCOMP_MODE_FILTER:
		return "it has no seccomp filter"
	}
	return ""
}

// Secure bits (include/uapi/linux/securebits.h): capabilities survive a change
// of ids.
const (
	secbitNoSetuidFixup = 1 << 2
	secbitKeepCaps      = 1 << 4
)

// addCredentials adds the calls that turn root's credentials into c. Each call
// needs only what the ones before have left.
func addCredentials(b *parasite.Batch, c *image.Credentials, own, bounding uint64, setGroups bool) {
	if c.NoNewPrivs {
		b.Call(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	}
	b.Call(unix.SYS_PRCTL, unix.PR_SET_SECUREBITS, secbitNoSetuidFixup|secbitKeepCaps, 0, 0, 0)
	// The inheritable set may hold what the bounding set does not any more.
	kind.Capset(b, own, own, c.Inherit&own)
	for capability := range 64 {
		if bit := uint64(1) << capability; bounding&bit != 0 && c.Bounding&bit == 0 {
			b.Call(unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, uintptr(capability), 0, 0, 0)
		}
	}
	groups := make([]byte, 0, 4*len(c.Groups))
	for _, g := range c.Groups {
		groups = append(groups, byte(g), byte(g>>8), byte(g>>16), byte(g>>24))
	}
	if setGroups {
		b.Call(unix.SYS_SETGROUPS, uintptr(len(c.Groups)), b.Bytes(groups))
	}
	b.Call(unix.SYS_SETRESGID, uintptr(c.GIDs[0]), uintptr(c.GIDs[1]), uintptr(c.GIDs[2]))
	b.Call(unix.SYS_SETRESUID, uintptr(c.UIDs[0]), uintptr(c.UIDs[1]), uintptr(c.UIDs[2]))
	// setfsgid and setfsuid return the former id instead of an error.
	if c.GIDs[3] != c.GIDs[1] {
		b.Call(unix.SYS_SETFSGID, uintptr(c.GIDs[3]))
	}
	if c.UIDs[3] != c.UIDs[1] {
		b.Call(unix.SYS_SETFSUID, uintptr(c.UIDs[3]))
	}
	permitted, inheritable := c.Permitted&own, c.Inherit&own
	for capability := range 64 {
		if c.Ambient&own&(1<<capability) != 0 {
			b.Call(unix.SYS_PRCTL, unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, uintptr(capability), 0, 0)
		}
	}
	b.Call(unix.SYS_PRCTL, unix.PR_SET_SECUREBITS, uintptr(c.SecureBits), 0, 0, 0)
	kind.Capset(b, c.Effective&own, permitted, inheritable)
}

// capabilityNames lists the capabilities of a set by number, with the names of
// those that are commonly lacking.
func capabilityNames(set uint64) string {
	names := map[int]string{
		unix.CAP_SYS_RESOURCE: "CAP_SYS_RESOURCE", unix.CAP_SYS_MODULE: "CAP_SYS_MODULE",
		unix.CAP_SYS_RAWIO: "CAP_SYS_RAWIO", unix.CAP_SYS_BOOT: "CAP_SYS_BOOT", unix.CAP_SYS_TIME: "CAP_SYS_TIME",
		unix.CAP_SYS_PACCT: "CAP_SYS_PACCT", unix.CAP_SYSLOG: "CAP_SYSLOG", unix.CAP_SETFCAP: "CAP_SETFCAP", unix.CAP_AUDIT_WRITE: "CAP_AUDIT_WRITE",
		unix.CAP_MKNOD: "CAP_MKNOD", unix.CAP_NET_ADMIN: "CAP_NET_ADMIN", unix.CAP_SYS_ADMIN: "CAP_SYS_ADMIN",
	}
	var list []string
	for capability := range 64 {
		if set&(1<<capability) == 0 {
			continue
		}
		name, ok := names[capability]
		if !ok {
			name = fmt.Sprintf("capability %d", capability)
		}
		list = append(list, name)
	}
	slices.Sort(list)
	return fmt.Sprint(list)
}
