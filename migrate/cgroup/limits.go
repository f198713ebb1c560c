package cgroup

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Limits are numbers by their names: bytes of memory.max, memory.high and memory.swap.max, threads of pids.max, microseconds
// in each 100,000 of cpu.max, and cpu.weight, from 1 to 10,000.
type Limits map[string]uint64

func (l Limits) String() string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(l)) {
		all = append(all, fmt.Sprint(name, " ", l[name]))
	}
	return strings.Join(all, ", ")
}

// version1 are the files that hold them there; empty: none does.
var version1 = map[string]string{
	"memory.max": "memory.limit_in_bytes", "memory.high": "", "memory.swap.max": "",
	"pids.max": "pids.max", "cpu.max": "cpu.cfs_quota_us", "cpu.weight": "cpu.shares",
}

// What a new group has.
const (
	period = 100_000 // microseconds
	weight = 100
	shares = 1024 // the same in version 1

	leastQuota = 1000 // microseconds (min_cfs_quota_period, kernel/sched/core.c)
	mostWeight = 10_000
)

// Read finds the tightest limits of some groups and those above them, and the nearest weight. Others are those that mean nothing on
// another host, or that Set does not know, for people. The top of a hierarchy is the host, and does not count.
func Read(groups []Group) (limits Limits, others []string) {
	limits = make(Limits)
	for _, g := range groups {
		for dir := range g.Upwards() {
			if dir == g.Mount {
				break
			}
			for name := range version1 {
				value, ok := read(dir, name, len(g.Controllers) > 0)
				if before, known := limits[name]; ok && (!known || value < before && name != "cpu.weight") {
					limits[name] = value
				}
			}
			others = append(others, othersOf(dir)...)
		}
	}
	return limits, others
}

// otherFiles are patterns of the files that hold those.
var otherFiles = []string{
	"cpu.idle", "cpu.uclamp.m??", "cpu.max.burst", "cpu.cfs_burst_us", "cpuset.cpus", "cpuset.mems", "memory.min", "memory.low", "memory.oom.group",
	"memory.zswap.max", "memory.swap.high", "memory.soft_limit_in_bytes", "memory.memsw.limit_in_bytes", "io.max", "io.latency", "io.weight", "blkio.weight",
	"blkio.throttle.*_device", "hugetlb.*.max", "hugetlb.*.limit_in_bytes", "rdma.max", "net_cls.classid",
}

// unset is what they say in a new group, but for numbers near 1<<63.
var unset = []string{"", "0", "0.00", "max", "default 100"}

func othersOf(dir string) (others []string) {
	entries, _ := os.ReadDir(dir) // or it is gone
	for _, e := range entries {
		name := e.Name()
		if !slices.ContainsFunc(otherFiles, func(pattern string) bool { is, _ := filepath.Match(pattern, name); return is }) {
			continue
		}
		value := textOf(dir, name)
		number, err := strconv.ParseUint(value, 10, 64)
		inherited := strings.HasPrefix(name, "cpuset.") && value == textOf(filepath.Dir(dir), name) // as version 1 has it
		if !slices.Contains(unset, value) && (err != nil || number < 1<<62) && !inherited && name+" "+value != "blkio.weight 500" {
			others = append(others, name+" "+strings.ReplaceAll(value, "\n", "; "))
		}
	}
	return others
}

// textOf is empty of a file that a group does not have.
func textOf(dir, name string) string {
	text, _ := os.ReadFile(filepath.Join(dir, name))
	return strings.TrimSpace(string(text))
}

// read reports whether a group has a limit.
func read(dir, name string, v1 bool) (uint64, bool) {
	text, per, _ := strings.Cut(textOf(dir, name), " ")
	if v1 {
		text, per = textOf(dir, version1[name]), textOf(dir, "cpu.cfs_period_us")
	}
	value, err := strconv.ParseUint(text, 10, 62) // none is "max", -1, or nearly 1<<63
	switch {
	case err != nil:
		return 0, false
	case name == "cpu.max":
		length, err := strconv.ParseUint(per, 10, 32)
		return max(value*period/max(length, 1), leastQuota), err == nil
	case name == "cpu.weight" && v1:
		return min(max((value*weight+shares/2)/shares, 1), mostWeight), value != shares
	case name == "cpu.weight":
		return value, value != weight && value != 0 // which is that of cpu.idle
	}
	return value, true
}

// A Home is where a host has groups with limits. One goroutine at a time calls Join or Sweep.
type Home struct {
	unified string
	legacy  map[string]string // by controllers: the directories of the caller's own groups of version 1
}

// legacyPrefix begins the names of groups that are made there.
const legacyPrefix = "pagurus-arrived-"

// NewHome has those of version 2 below a directory, where the caller makes and removes them. For controllers that version 1 has they are made
// below the caller's own groups.
func NewHome(unified string) (*Home, error) {
	own, err := Of(os.Getpid())
	h := &Home{unified, make(map[string]string)}
	for _, g := range own {
		for name := range version1 {
			if controller := controllerOf(name); slices.Contains(g.Controllers, controller) {
				h.legacy[controller] = filepath.Join(g.Mount, g.Path)
			}
		}
	}
	return h, err
}

func controllerOf(name string) string {
	controller, _, _ := strings.Cut(name, ".")
	return controller
}

// Split tells the limits that can be had here from the others.
func (h *Home) Split(all Limits) (can, cannot Limits) {
	can, cannot = make(Limits), make(Limits)
	offered := strings.Fields(textOf(h.unified, "cgroup.controllers"))
	for name, value := range all {
		file, known := version1[name]
		if name == "memory.swap.max" { // not every kernel counts it
			known = textOf(h.unified, name) != ""
		}
		if controller := controllerOf(name); known && slices.Contains(offered, controller) || file != "" && h.legacy[controller] != "" {
			can[name] = value
		} else {
			cannot[name] = value
		}
	}
	return can, cannot
}

// Join has the controllers of limits that can be had count what a process uses from now on, and its children. It is in the group of
// version 2 with that name already.
func (h *Home) Join(group string, pid int, limits Limits) error {
	for name := range limits {
		var err error
		if controller := controllerOf(name); h.legacy[controller] == "" {
			err = write(h.unified, "cgroup.subtree_control", "+"+controller)
		} else {
			err = enter(filepath.Join(h.legacy[controller], legacyPrefix+group), pid)
		}
		if err != nil {
			return fmt.Errorf("preparing a cgroup for %s: %w", name, err)
		}
	}
	return nil
}

// enter makes a group of version 1 with a process in it. Until that is there, who sweeps removes it.
func enter(dir string, pid int) (err error) {
	const tries = 100
	for range tries {
		err = errors.Join(os.MkdirAll(dir, 0o755), write(dir, "cgroup.procs", pid))
		if !errors.Is(err, os.ErrNotExist) && !errors.Is(err, unix.ENODEV) {
			break
		}
	}
	return err
}

// Set sets limits that the group was joined for. Where it has more memory than it may, the kernel fails, or kills.
func (h *Home) Set(group string, limits Limits) error {
	for name, value := range limits {
		dir, file := filepath.Join(h.unified, group), name
		if legacy := h.legacy[controllerOf(name)]; legacy != "" {
			dir, file = filepath.Join(legacy, legacyPrefix+group), version1[name]
			if name == "cpu.weight" {
				value = value * shares / weight
			}
		}
		if err := write(dir, file, value); err != nil {
			return fmt.Errorf("setting %s: %w", name, err)
		}
	}
	return nil
}

// Sweep removes the groups of version 1 in which nobody is any more. The kernel refuses to remove the others.
func (h *Home) Sweep() {
	for _, dir := range h.legacy {
		entries, _ := os.ReadDir(dir) // or the next time
		for _, e := range entries {
			if strings.HasPrefix(e.Name(), legacyPrefix) {
				_ = os.Remove(filepath.Join(dir, e.Name()))
			}
		}
	}
}

func write(dir, name string, value any) error {
	return os.WriteFile(filepath.Join(dir, name), fmt.Append(nil, value), 0)
}
