package survey

import (
	"fmt"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
)

// pfForkNoExec is PF_FORKNOEXEC of include/linux/sched.h.
const pfForkNoExec = 0x40

// Classify sets the Role and PartOf of a host's processes. Their Workload must be set. It returns those that still exist.
func Classify(list []migrate.Process) ([]migrate.Process, error) {
	booted := systemd.Booted()
	var all []*process
	for _, listed := range list {
		p := &process{Process: &listed}
		if err := p.read(booted); err == nil {
			all = append(all, p)
		} else if !procfs.Gone(err) {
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

func (p *process) read(booted bool) error {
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
	if !booted {
		return nil
	}
	groups, err := proc.Read("cgroup")
	p.cgroup = systemd.Cgroup(groups)
	return err
}
