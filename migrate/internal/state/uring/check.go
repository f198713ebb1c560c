package uring

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Bounds on the downtime that advancing the counters of a bound ring adds.
const (
	noticeable = 50 * time.Millisecond
	tooLong    = 5 * time.Second
)

func checkRing(c *kind.Check, f *image.File) {
	ring := f.Ring
	holder, fd := c.Image.RingHolder(slices.IndexFunc(c.Image.Files, func(other image.File) bool { return other.Ring == ring }))
	p := &c.Image.Processes[holder]
	at := kind.Place{PID: p.PID, FD: fd}

	shape := ring.RingShape
	shape.Flags &^= setupSQPoll | setupSQAffinity // which would start a thread in the agent
	probe, err := newQueue(shape)
	if err != nil {
		c.Block(migrate.CodeDescriptor, "set kernel.io_uring_disabled=0 on the destination, or choose a host whose kernel is as new as the source's",
			"%v is an io_uring instance with flags %#x, which the destination cannot create: %v", at, ring.Flags, err)
		return
	}
	defer probe.Close()
	if probe.offsets != ring.Offsets {
		c.Block(migrate.CodeDescriptor, "choose a host with the source's kernel version, or "+withoutRing,
			"%v is an io_uring instance whose memory layout differs on the destination's kernel", at)
	}
	if !mayCreate(&p.Threads[ring.Issuer].Credentials) {
		c.Block(migrate.CodeDescriptor, "set kernel.io_uring_disabled=0 on the destination", "%v is an io_uring instance, which the destination does not allow this user", at)
	}
	if !isBound(ring.RingShape) {
		return
	}
	const bound = "%v is an io_uring instance with IORING_SETUP_SQPOLL or IORING_SETUP_SINGLE_ISSUER; replaying its %d requests adds about %v to the downtime"
	todo := between(image.RingCounters{}, ring.Counters)
	switch takes := todo.duration(ring.RingShape); {
	case takes > tooLong:
		c.Block(migrate.CodeDescriptor, "restart the program on the destination instead", bound, at, todo.steps(), takes.Round(time.Second))
	case takes > noticeable:
		c.Warn(migrate.CodeDegraded, "", bound, at, todo.steps(), takes.Round(10*time.Millisecond))
	}
}

// mayCreate applies kernel.io_uring_disabled=1, which does not affect the agent.
func mayCreate(c *image.Credentials) bool {
	if sysctl("kernel/io_uring_disabled") != 1 || c.Effective&(1<<unix.CAP_SYS_ADMIN) != 0 {
		return true
	}
	group := uint32(sysctl("kernel/io_uring_group"))
	return c.GIDs[3] == group || slices.Contains(c.Groups, group)
}

// sysctl returns a kernel setting, or 0 if it does not exist.
func sysctl(name string) int {
	text, _ := os.ReadFile("/proc/sys/" + name)
	value, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return value
}
