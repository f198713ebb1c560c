package target

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/pagurus-project/pagurus/internal/basesystem"
	"github.com/pagurus-project/pagurus/internal/pidspace"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// neededIDs returns the IDs of a tree's threads, process groups and sessions.
func neededIDs(img *image.Image) (ids []int) {
	for i := range img.Processes {
		ids = append(ids, img.Processes[i].ThreadIDs()...)
	}
	return append(ids, img.Gone()...)
}

// makeRoom keeps this host's new processes away from a tree's IDs, and frees those that the agent's threads hold.
// It is only an attempt: the caller then checks each ID.
func makeRoom(ctx context.Context, img *image.Image) {
	ids := neededIDs(img)
	_ = pidspace.Avoid(ids)
	_ = pidspace.Free(ctx, ids)
}

// checkPIDLimit refuses IDs that this host's kernel does not hand out.
func checkPIDLimit(c *kind.Check) {
	const hint = "run sysctl kernel.pid_max=4194304 on the destination"
	limit, err := pidspace.Limit()
	if err != nil {
		c.Block(migrate.CodePIDTaken, hint, "cannot read the destination's PID limit: %v", err)
	} else if highest := slices.Max(append(neededIDs(c.Image), 0)); highest >= limit {
		c.Block(migrate.CodePIDTaken, hint, "PID %d is not below the destination's kernel.pid_max, %d", highest, limit)
	}
}

// checkUnitPIDs reports the processes that hold IDs of a unit, which cannot have a PID namespace instead.
func checkUnitPIDs(c *kind.Check) {
	makeRoom(c.Ctx, c.Image)
	checkPIDLimit(c)
	reported := make(map[string]bool)
	for i := range c.Image.Processes {
		p := &c.Image.Processes[i]
		for _, tid := range p.ThreadIDs() {
			if !inUse(tid) {
				continue
			}
			if hint := vacateHint(tid); !reported[hint] {
				reported[hint] = true
				c.Block(migrate.CodePIDTaken, hint, "%s", taken(tid, p.PID))
			}
		}
	}
}

// vacateHint says how to free an ID on this host. The migrating service does not have to restart.
func vacateHint(tid int) string {
	holder := procfs.Process{PID: tid}
	_, err := os.Stat(fmt.Sprint("/proc/self/task/", tid))
	own := err == nil
	cgroup, _ := holder.Read("cgroup") // if it has exited, the general hint applies
	switch service, below := systemd.ServiceOf(systemd.Cgroup(cgroup)); {
	case basesystem.IsVital(tid):
		return "choose another host, or reboot the destination; other services depend on that process"
	case service != "" && below == "":
		return fmt.Sprintf("run systemctl restart %s on the destination, which gives it other PIDs, or choose another host", service)
	case own:
		return "restart the agent on the destination, which does not affect migrated processes"
	}
	return "end that process on the destination, reboot the destination, or choose another host"
}

// taken says who has the id of a thread of process pid.
func taken(tid, pid int) string {
	what := fmt.Sprintf("thread ID %d of process %d", tid, pid)
	if tid == pid {
		what = fmt.Sprintf("PID %d", pid)
	}
	comm, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", tid))
	if err != nil {
		return what + " is in use on the destination"
	}
	return fmt.Sprintf("%s is in use on the destination by %q", what, string(comm[:max(len(comm)-1, 0)]))
}
