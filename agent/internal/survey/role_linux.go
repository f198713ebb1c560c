package survey

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// pfForkNoExec is PF_FORKNOEXEC of include/linux/sched.h.
const pfForkNoExec = 0x40

// Classify sets the Role and PartOf of a host's processes. Their Workload must be set. It returns those that still exist.
func Classify(list []migrate.Process) ([]migrate.Process, error) {
	_, err := os.Stat("/run/systemd/system") // sd_booted(3)
	if err != nil && !Gone(err) {
		return nil, err
	}
	systemd := err == nil
	var all []*process
	for _, listed := range list {
		p := &process{Process: &listed}
		if err := p.read(systemd); err == nil {
			all = append(all, p)
		} else if !Gone(err) {
			return nil, fmt.Errorf("classifying process %d: %w", p.PID, err)
		}
	}
	classify(all)
	list = nil
	for _, p := range all {
		list = append(list, *p.Process)
	}
	return list, nil
}

// Gone reports the error of reading a process, descriptor or file that no longer exists.
func Gone(err error) bool {
	return errors.Is(err, procfs.ErrGone) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESRCH)
}

func (p *process) read(systemd bool) error {
	proc := procfs.Process{PID: p.PID}
	stat, err := proc.Stat()
	if err != nil {
		return err
	}
	line, err := proc.Read("cmdline")
	if err != nil {
		return err
	}
	p.forked, p.arguments = stat.Flags&pfForkNoExec != 0, strings.Split(strings.TrimRight(string(line), "\x00"), "\x00")
	// Without these links a process is not recognized, and so counts as a workload.
	p.exe, _ = proc.Link("exe")
	p.exe, _ = procfs.CutDeleted(p.exe) // after an upgrade
	p.namespace, _ = proc.Link("ns/pid")
	for fd := range p.streams {
		p.streams[fd], _ = proc.Link(fmt.Sprint("fd/", fd))
	}
	if !systemd {
		return nil
	}
	groups, err := proc.Read("cgroup")
	for line := range strings.Lines(string(groups)) {
		if group, ok := strings.CutPrefix(line, "0::"); ok {
			p.cgroup = strings.TrimSpace(group)
		}
	}
	return err
}
