package examine

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/doctor"
)

// capabilities are those of deploy/migrate-agent-capabilities.conf, which says what each is for.
var capabilities = []struct {
	name  string
	bit   int
	vital bool // without it nothing moves, or root's processes alone
}{
	{"CAP_SYS_PTRACE", unix.CAP_SYS_PTRACE, true},
	{"CAP_KILL", unix.CAP_KILL, true},
	{"CAP_SYS_ADMIN", unix.CAP_SYS_ADMIN, true},
	{"CAP_CHECKPOINT_RESTORE", unix.CAP_CHECKPOINT_RESTORE, false},
	{"CAP_SYS_CHROOT", unix.CAP_SYS_CHROOT, false},
	{"CAP_SYS_TIME", unix.CAP_SYS_TIME, true},
	{"CAP_BPF", unix.CAP_BPF, false},
	{"CAP_PERFMON", unix.CAP_PERFMON, false},
	{"CAP_NET_ADMIN", unix.CAP_NET_ADMIN, false},
	{"CAP_NET_RAW", unix.CAP_NET_RAW, false},
	{"CAP_NET_BIND_SERVICE", unix.CAP_NET_BIND_SERVICE, false},
	{"CAP_DAC_OVERRIDE", unix.CAP_DAC_OVERRIDE, false},
	{"CAP_DAC_READ_SEARCH", unix.CAP_DAC_READ_SEARCH, false},
	{"CAP_CHOWN", unix.CAP_CHOWN, false},
	{"CAP_FOWNER", unix.CAP_FOWNER, false},
	{"CAP_FSETID", unix.CAP_FSETID, false},
	{"CAP_LEASE", unix.CAP_LEASE, false},
	{"CAP_IPC_OWNER", unix.CAP_IPC_OWNER, false},
	{"CAP_SETUID", unix.CAP_SETUID, true},
	{"CAP_SETGID", unix.CAP_SETGID, true},
	{"CAP_SETPCAP", unix.CAP_SETPCAP, false},
	{"CAP_AUDIT_CONTROL", unix.CAP_AUDIT_CONTROL, false},
	{"CAP_SYS_RESOURCE", unix.CAP_SYS_RESOURCE, false},
	{"CAP_SYS_NICE", unix.CAP_SYS_NICE, false},
	{"CAP_IPC_LOCK", unix.CAP_IPC_LOCK, false},
}

const (
	leastFiles     = 1 << 16   // an agent holds a descriptor for each one of a tree
	mostPIDs       = 1 << 22   // PID_MAX_LIMIT, which systemd sets
	leastRoomBytes = 256 << 20 // what an audit log may grow to
)

// confined finds in /proc/PID/status what a process cannot get rid of, nor can its children.
var confined = regexp.MustCompile(`(?m)^(NoNewPrivs|Seccomp):\s+[1-9]`)

// agentProcess checks the rights and limits of the agent, in a directory like /proc. Without a pid it is of one that was started from here.
func agentProcess(root string, pid int) []doctor.Check {
	who := "the agent"
	if pid == 0 {
		who, pid = "an agent started from this shell", os.Getpid()
	}
	checks, err := rights(root, pid, who)
	if err != nil {
		checks = append(checks, doctor.Capabilities.Warn("try again as root", "inspecting %s: %v", who, err))
	}
	return checks
}

func rights(root string, pid int, who string) (checks []doctor.Check, err error) {
	proc, err := procfs.NewFS(root)
	if err != nil {
		return nil, err
	}
	p, err := proc.Proc(pid)
	if err != nil {
		return nil, err
	}
	status, statusErr := p.NewStatus()
	text, textErr := os.ReadFile(filepath.Join(root, fmt.Sprint(pid), "status"))
	limits, limitsErr := p.Limits()
	pids, pidsErr := proc.SysctlInts("kernel.pid_max")
	if err := errors.Join(statusErr, textErr, limitsErr, pidsErr); err != nil {
		return nil, err
	}

	var lacks []string
	vital := false
	for _, c := range capabilities {
		if status.CapEff&(1<<c.bit) == 0 {
			lacks, vital = append(lacks, c.name), vital || c.vital
		}
	}
	const give = "run it as root and grant these capabilities in its unit (CapabilityBoundingSet=) and its container, if any"
	switch {
	case vital:
		checks = append(checks, doctor.Capabilities.Fail(give, "%s lacks %s", who, strings.Join(lacks, ", ")))
	case len(lacks) > 0:
		checks = append(checks, doctor.Capabilities.Warn(give, "%s lacks %s: processes that depend on these capabilities cannot be migrated", who, strings.Join(lacks, ", ")))
	default:
		checks = append(checks, doctor.Capabilities.Pass("%s has all %d required capabilities", who, len(capabilities)))
	}
	for _, m := range confined.FindAllSubmatch(text, -1) {
		checks = append(checks, doctor.Capabilities.Warn(`remove NoNewPrivileges=, SystemCallFilter= and settings that imply them from its unit ("systemctl cat migrate-agent")`,
			"%s is confined by %s, which migrated processes would inherit", who, m[1]))
	}

	if limits.OpenFiles < leastFiles {
		checks = append(checks, doctor.Limits.Warn("set LimitNOFILE=1048576 in its unit", "%s may open only %d files: process trees with that many cannot be migrated", who, limits.OpenFiles))
	} else {
		checks = append(checks, doctor.Limits.Pass("%s may open %d files", who, limits.OpenFiles))
	}
	if len(pids) == 1 && pids[0] < mostPIDs {
		checks = append(checks, doctor.Limits.Warn(fmt.Sprintf("run sysctl kernel.pid_max=%d on all hosts", mostPIDs),
			"kernel.pid_max is %d: higher PIDs cannot be restored on this host, and PID conflicts are likely", pids[0]))
	}
	return checks, nil
}

// room checks the file systems of directories, or those in which they would be made.
func room(directories []string) (checks []doctor.Check) {
	for _, dir := range slices.DeleteFunc(slices.Clone(directories), func(dir string) bool { return dir == "" }) {
		var st unix.Statfs_t
		err := unix.Statfs(dir, &st)
		for above := dir; errors.Is(err, fs.ErrNotExist) && above != filepath.Dir(above); {
			above = filepath.Dir(above)
			err = unix.Statfs(above, &st)
		}
		switch free := st.Bavail * uint64(st.Bsize); {
		case err != nil:
			checks = append(checks, doctor.Limits.Fail("configure a valid directory", "%s: %v", dir, err))
		case st.Flags&unix.ST_RDONLY != 0:
			checks = append(checks, doctor.Limits.Fail("configure another directory, or remount it read-write", "%s is on a read-only file system", dir))
		case free < leastRoomBytes && free < st.Blocks*uint64(st.Bsize)/10: // /run is small
			checks = append(checks, doctor.Limits.Warn("free space on that file system", "%s has %d MiB left", dir, free>>20))
		}
	}
	return checks
}

// Clock checks that something keeps this host's clock right.
func Clock() doctor.Check {
	state, err := unix.Adjtimex(&unix.Timex{})
	return clock(state, err)
}

func clock(state int, err error) doctor.Check {
	switch {
	case err != nil:
		return doctor.Time.Warn("check it with timedatectl", "cannot determine whether the clock is synchronized: %v", err)
	case state == unix.TIME_ERROR:
		return doctor.Time.Warn(fixClock, "the clock is not synchronized: a migrated process may see the time jump forward or backward")
	}
	return doctor.Time.Pass("the clock is synchronized")
}
