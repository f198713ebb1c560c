package rights

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// Check says, a sentence each, what an image has that the users could not have given themselves here. It must be valid.
func (l *Limit) Check(m *image.Image) []string {
	if l == nil {
		return nil
	}
	c := check{Limit: l, image: m}
	for i := range m.Processes {
		c.process(&m.Processes[i])
	}
	for i := range m.Files {
		c.file(&m.Files[i])
	}
	c.objects(m.Objects, true)
	c.sockets()
	c.ipc()
	for _, t := range m.Terminals {
		c.refuse(!l.HasUser(t.UID), "terminal %d belongs to user %d", t.Number, t.UID)
	}
	c.refuse(len(m.TunDevices) > 0, "a user-restricted migration cannot create network interfaces")
	for _, p := range m.Addresses {
		c.refuse(!slices.Contains(l.addresses, p.Addr()), "a user-restricted migration cannot move service address %v implicitly", p.Addr())
	}
	// With those, watches are made after the decision, by root.
	c.refuse(len(m.Directories) > 0, "a user-restricted migration cannot carry directories")
	const usualWeight = 100 // CGROUP_WEIGHT_DFL
	c.refuse(m.Limits["cpu.weight"] > usualWeight, "the process's cgroup would have a raised priority (cpu.weight)")
	return c.found
}

// CheckLayout does that for a round's layout.
func (l *Limit) CheckLayout(layout *image.Layout) []string {
	if l == nil {
		return nil
	}
	c := check{Limit: l}
	for i := range layout.Processes {
		c.lowest(layout.Processes[i].PID, layout.Processes[i].Mappings)
	}
	c.objects(layout.Objects, false)
	return c.found
}

type check struct {
	*Limit
	image *image.Image
	found []string
}

func (c *check) refuse(is bool, format string, args ...any) {
	const most = 100
	if is && len(c.found) < most {
		if what := fmt.Sprintf(format, args...); !slices.Contains(c.found, what) {
			c.found = append(c.found, what)
		}
	}
}

// lowest refuses what is below the usual vm.mmap_min_addr, and root's alone, as it turns the kernel's mistakes into exploits.
func (c *check) lowest(pid int, mappings []image.Mapping) {
	c.refuse(len(mappings) > 0 && mappings[0].Start < 64<<10, "process %d maps memory in the lowest 64 KiB", pid)
}

func (c *check) process(p *image.Process) {
	for i := range p.Threads {
		c.credentials(p.PID, &p.Threads[i], p.Root != "/")
		c.priority(p.PID, &p.Threads[i])
	}
	if l := p.Leader; l != nil {
		c.ids(p.PID, l.UIDs[:], l.GIDs[:])
	}
	for _, e := range p.Ended {
		c.ids(e.PID, []uint32{e.UID}, nil)
	}
	// It would not have what the image says, and the one would be the user's to write to while our calls still run in the other, as root.
	c.refuse(p.Shares != 0, "process %d shares memory, descriptors or directories with its parent (clone(2))", p.PID)
	c.lowest(p.PID, p.Memory.Mappings)
	for _, a := range p.Memory.AIO {
		c.lowest(p.PID, []image.Mapping{{AddressRange: a.Ring}})
	}
	c.refuse(p.Login != image.NoLogin && !c.HasUser(p.Login), "the audit log would attribute process %d to user %d", p.PID, p.Login)
	c.refuse(p.OOMScoreAdj < 0, "process %d has a negative oom_score_adj", p.PID)
	for _, number := range []int{unix.RLIMIT_NICE, unix.RLIMIT_RTPRIO} {
		c.refuse(number >= len(p.Limits) || p.Limits[number].Hard > 0, "process %d may raise its priority (RLIMIT_NICE, RLIMIT_RTPRIO)", p.PID)
	}
	c.refuse(slices.ContainsFunc(p.Timers, func(t image.Timer) bool { return wakes(t.Clock) }), "process %d has a timer that wakes the host", p.PID)
}

// wakes reports a clock whose timers take CAP_WAKE_ALARM. The kernel looks at 32 bits.
func wakes(clock int) bool {
	return int32(clock) == unix.CLOCK_REALTIME_ALARM || int32(clock) == unix.CLOCK_BOOTTIME_ALARM
}

// ids wants each group to be one of some of these users'.
func (c *check) ids(pid int, uids, gids []uint32) {
	for _, uid := range uids {
		if !c.HasUser(uid) {
			c.refuse(true, "process %d belongs to user %d", pid, uid)
			return
		}
	}
	for _, gid := range gids {
		c.refuse(!slices.ContainsFunc(uids, func(uid uint32) bool { return c.has(uid, gid) }), "process %d is in group %d, of which user %d is not a member on the destination", pid, gid, uids[0])
	}
}

func (c *check) credentials(pid int, t *image.Thread, rooted bool) {
	const (
		keepCaps = 0x10                           // SECBIT_KEEP_CAPS, which anybody can set
		oldCaps  = 1<<(unix.CAP_AUDIT_READ+1) - 1 // that every kernel has
		ownFlags = unix.SECCOMP_FILTER_FLAG_LOG | unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
	)
	has := &t.Credentials
	c.ids(pid, has.UIDs[:], slices.Concat(has.GIDs[:], has.Groups))
	c.refuse(has.Effective|has.Permitted|has.Inherit|has.Ambient != 0, "process %d has capabilities", pid)
	c.refuse(slices.ContainsFunc(t.Filters, func(f image.Filter) bool { return f.Flags&^ownFlags != 0 }), "process %d has a seccomp filter with flags that can affect other threads", pid)
	// By each of these a setuid program can be deceived, which is why they are root's to set (no_new_privs in Documentation/userspace-api).
	deceives := func(is bool, what string) {
		c.refuse(is && !has.NoNewPrivs, "process %d has %s without no_new_privs, which could mislead setuid programs", pid, what)
	}
	deceives(rooted, "its own root directory")
	deceives(len(t.Filters) > 0, "a seccomp filter")
	deceives(has.SecureBits&^keepCaps != 0, "securebits set")
	deceives(Bounding()&oldCaps&^has.Bounding != 0, "a reduced capability bounding set")
}

func (c *check) priority(pid int, t *image.Thread) {
	const classShift, realTime = 13, 1 // IOPRIO_CLASS_SHIFT, IOPRIO_CLASS_RT
	fair := slices.Contains([]uint32{unix.SCHED_NORMAL, unix.SCHED_BATCH, unix.SCHED_IDLE}, t.Scheduling.Policy)
	c.refuse(!fair || t.Scheduling.Nice < 0 || t.IOPriority>>classShift&7 == realTime || t.IOFlusher, "process %d has a raised priority", pid)
}

// file knows each kind that is allowed: a new one is not, until somebody has thought about it.
func (c *check) file(f *image.File) {
	switch f.Kind {
	case image.FileRegular, image.FileDirectory, image.FilePath, image.FilePipe, image.FileKernel, image.FileGroup, image.FileInotify, image.FileRing:
		// The kernel judges.
	case image.FileDevice, image.FileObject, image.FileEvent, image.FileEpoll, image.FileTimer, image.FileSignal, image.FileProcess, image.FileLog,
		image.FileHungUp, image.FileSocket, image.FileQueue, image.FileTCP, image.FileUDP, image.FileNetlink:
		// Anybody can have one, but for what is looked at elsewhere.
	case image.FileTerminal:
		c.refuse(f.Path != "" && f.Path != "/dev/tty", "the process has its terminal open as %s", f.Path)
	case image.FileNamespace:
		c.refuse(f.Of != 0 && !slices.ContainsFunc(c.image.Processes, func(p image.Process) bool { return slices.Contains(p.ThreadIDs(), f.Of) }),
			"the process has a namespace of process %d open", f.Of)
	default:
		c.refuse(true, "the process has a descriptor of kind %s", f.Kind)
	}
	c.refuse(f.Inotify != nil && slices.ContainsFunc(f.Inotify.Watches, func(w image.InotifyWatch) bool { return w.Holder != nil }),
		"the process watches an unlinked file") // root would add the watch
	c.refuse(f.Timer != nil && wakes(f.Timer.Clock), "the process has a timerfd that wakes the host")
	c.refuse(slices.ContainsFunc(f.Epoll, func(w image.Watch) bool { return w.Events&unix.EPOLLWAKEUP != 0 }), "the process keeps the host awake (EPOLLWAKEUP)")
	const budgetShift, usualBudget = 32, 64 // of struct epoll_params; NAPI_POLL_WEIGHT
	c.refuse(uint16(f.BusyPoll>>budgetShift) > usualBudget, "the process has a busy-poll budget that requires root (EPIOCSPARAMS)")
	if o := f.Owner; o != nil && o.ID != 0 {
		c.refuse(!c.HasUser(o.UID) || !c.HasUser(o.EUID), "a descriptor of the process sends signals as user %d", o.EUID)
	}
	c.refuse(slices.ContainsFunc(f.Locks, func(l image.Lock) bool { return l.Kind == image.LockLease }), "the process holds a lease on %s", f.Path)
}

// objects looks at those that others can find: the rest get an [Limit.Owner]. Only an image tells whose segments are.
func (c *check) objects(all []image.Object, segments bool) {
	for i := range all {
		o := &all[i]
		attributes := o.Attributes
		if o.Carried != nil {
			attributes = slices.Concat(attributes, o.Carried.Attributes)
		}
		if o.Carried != nil || o.Kind == image.ObjectSegment && segments {
			c.refuse(!c.has(o.UID, o.GID), "shared memory %s belongs to user %d and group %d", o.Name, o.UID, o.GID)
		}
		for _, a := range attributes {
			c.refuse(!strings.HasPrefix(a.Name, "user.") && a.Name != "system.posix_acl_access", "%s has the extended attribute %s", o.Name, a.Name)
		}
	}
}

func (c *check) ipc() {
	systemV := func(o *image.SystemV) {
		c.refuse(!c.has(o.UID, o.GID) || !c.has(o.CreatorUID, o.CreatorGID), "System V semaphore set or message queue %d belongs to user %d and was created by user %d", o.ID, o.UID, o.CreatorUID)
	}
	for i := range c.image.Semaphores {
		systemV(&c.image.Semaphores[i].SystemV)
	}
	for i := range c.image.Queues {
		systemV(&c.image.Queues[i].SystemV)
	}
	for _, q := range c.image.PosixQueues {
		c.refuse(!c.has(q.UID, q.GID), "the message queue /%s belongs to user %d and group %d", q.Name, q.UID, q.GID)
	}
}

// Bounding is the bounding set of capabilities that this process has, and so all that it starts.
var Bounding = sync.OnceValue(func() (set uint64) {
	for capability := range 64 {
		if has, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, uintptr(capability), 0, 0, 0); err == nil && has == 1 {
			set |= 1 << capability
		}
	}
	return set
})
