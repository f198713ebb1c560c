package supervisor

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/lease"
)

// A Supervisor restarts a process when it exits.
type Supervisor struct {
	Name string // for messages
	Hint string // how to disable the restart while the process keeps running
}

// Of returns the supervisor of a process, or nil if nothing would restart it.
func Of(pid int) (*Supervisor, error) { return machine("/").supervisorOf(pid) }

// A machine is where its files are: "/", or what was recorded of another one.
type machine string

func (m machine) path(names ...string) string {
	return filepath.Join(append([]string{string(m)}, names...)...)
}

func (m machine) proc(pid int, name string) string { return m.path("proc", strconv.Itoa(pid), name) }

// read reads a file that users may have chosen: a small, regular one. In any other, which could hold us up for ever, there is
// nothing.
func read(path string) ([]byte, error) {
	const most = 1 << 20
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil, err
	}
	if err := lease.Check(fd); err != nil {
		return nil, err
	}
	file, err := os.Open(fmt.Sprintf("/proc/self/fd/%d", fd))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, most))
}

func (m machine) stat(pid int) (procfs.Stat, error) {
	text, err := os.ReadFile(m.proc(pid, "stat"))
	if err != nil {
		return procfs.Stat{}, err
	}
	return procfs.ParseStat(text)
}

// words reads a file of words with a zero byte behind each.
func (m machine) words(pid int, name string) []string {
	text, _ := os.ReadFile(m.proc(pid, name)) // who has ended has none
	return strings.Split(strings.TrimSuffix(string(text), "\x00"), "\x00")
}

// supervisorOf finds the one of a process; nil: nobody starts it again.
func (m machine) supervisorOf(pid int) (*Supervisor, error) {
	stat, err := m.stat(pid)
	if err != nil || stat.PPID == 0 {
		return nil, err
	}
	parent, err := m.stat(stat.PPID)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil // it ends, or stands in another namespace
	}
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(m.path("run/systemd/system")); parent.Command == "systemd" || stat.PPID == 1 && err == nil { // sd_booted(3)
		return m.service(pid, stat.PPID)
	}
	for _, k := range keepers {
		if strings.HasPrefix(parent.Command, k.command) {
			dir, _ := os.Readlink(m.proc(stat.PPID, "cwd"))
			if k.released != nil {
				if status, err := read(m.path(dir, "supervise/status")); err == nil && k.released(status) {
					return nil, nil
				}
			}
			return &Supervisor{fmt.Sprintf("%s (process %d)", k.what, stat.PPID), k.release(dir, m.words(stat.PPID, "cmdline"))}, nil
		}
	}
	if slices.Contains(shells, parent.Command) { // a script that ends with the program
		return m.supervisorOf(stat.PPID)
	}
	return nil, nil
}

var shells = []string{"sh", "dash", "bash", "ash", "busybox", "ksh", "zsh"}

// A keeper is a program that is the parent of what it starts again.
type keeper struct {
	command string // what its name begins with
	what    string
	// release is the way to have it let go, by its working directory and its arguments.
	release func(dir string, args []string) string
	// released reports that it has, by what it keeps in supervise/status.
	released func(status []byte) bool
}

var keepers = []keeper{
	{"runsv", "runit", serviceCommand("sv once"), wantsDown},
	{"supervise-daemo", "OpenRC", advice("start it without supervise-daemon"), nil}, // names have 15 characters
	{"supervise", "daemontools", serviceCommand("svc -o"), wantsDown},
	{"s6-supervise", "s6", serviceCommand("s6-svc -O"), func(status []byte) bool {
		const wantedUp = 1 << 2
		return len(status) > 0 && status[len(status)-1]&wantedUp == 0
	}},
	{"supervisord", "supervisord", advice("set autorestart=false in its section and restart it; then move it with --accept supervised"), nil},
	{"containerd-shim", "the container runtime", containerCommand("docker", "-id"), nil},
	{"conmon", "Podman", containerCommand("podman", "-c"), nil},
	{"PM2", "PM2", advice("start it with pm2 start --no-autorestart; then move it with --accept supervised"), nil},
}

func serviceCommand(command string) func(string, []string) string {
	return func(dir string, _ []string) string {
		return fmt.Sprintf("disable automatic restart: %s %s", command, migrate.ShellQuote(dir))
	}
}

func advice(text string) func(string, []string) string {
	return func(string, []string) string { return text }
}

// containerCommand names the container by the argument that follows a flag.
func containerCommand(program, flag string) func(string, []string) string {
	return func(_ string, args []string) string {
		container := "CONTAINER"
		if i := slices.Index(args, flag); i >= 0 && i+1 < len(args) {
			container = migrate.ShellQuote(args[i+1])
		}
		return fmt.Sprintf("disable automatic restart: %s update --restart=no %s; then move it with --accept supervised", program, container)
	}
}

// wantsDown reads what runsv(8) and supervise(8) write of a service: the 18th byte says whether it is to run.
func wantsDown(status []byte) bool { return len(status) > 17 && status[17] != 'u' }
