package survey

import (
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// Read describes a process for a listing, and reports whether it is a kernel thread.
func Read(pid int) (migrate.Process, bool, error) {
	proc := procfs.Process{PID: pid}
	status, err := proc.Status()
	if err != nil {
		return migrate.Process{}, false, err
	}
	stat, err := proc.Stat()
	if err != nil {
		return migrate.Process{}, false, err
	}
	p := migrate.Process{
		PID: pid, PPID: status.PPID, Command: status.Name, UID: int(status.UIDs[0]), State: string(status.State),
		Threads: status.Threads, ResidentBytes: status.RSSBytes, Start: stat.StartTime,
	}
	if stat.KernelThread() {
		return p, true, nil
	}
	line, err := proc.Read("cmdline")
	if err != nil {
		return p, false, err
	}
	if text := commandLine(line); text != "" {
		p.Command = text
	}
	links, err := proc.FDLinks()
	if err != nil {
		return p, false, err
	}
	for _, l := range links {
		if l.IsSocket() {
			p.Sockets++
		}
	}
	return p, false, nil
}

const maxCommandBytes = 256

// commandLine turns /proc/PID/cmdline, which may hold any bytes, into one line of text.
func commandLine(data []byte) string {
	text := strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f || r == '\uFFFD' {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(string(data), " "))
	return migrate.Clip(strings.TrimSpace(text), maxCommandBytes)
}
