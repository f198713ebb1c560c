// Package command runs the programs of workload managers, and finds their daemons. Any goroutine may call it.
package command

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
)

// SearchPath is where programs are looked up. Tests replace it.
var SearchPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// LookPath does not depend on the agent's environment.
func LookPath(program string) (string, error) {
	for _, dir := range filepath.SplitList(SearchPath) {
		if path := filepath.Join(dir, program); unix.Access(path, unix.X_OK) == nil {
			return path, nil
		}
	}
	return "", sandbox.Refusef("install "+program, "%s is not installed", program)
}

// New prepares a manager's command. It dies with the agent, so that it cannot race with a recovery.
func New(ctx context.Context, program string, args ...string) (*exec.Cmd, error) {
	path, err := LookPath(program)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Env, cmd.Dir, cmd.WaitDelay = []string{"PATH=" + SearchPath, "HOME=/root", mark}, "/", time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: unix.SIGKILL}
	return cmd, nil
}

// mark tells the agent's commands from its other children, which are migrated processes.
const mark = "PAGURUS_COMMAND=1"

// Is reports whether a process is a command of this agent.
func Is(p migrate.Process) bool {
	return p.PPID == os.Getpid() && procfs.Process{PID: p.PID}.HasVariable(mark)
}

// Output runs a command and returns its standard output.
func Output(ctx context.Context, program string, args ...string) (string, error) {
	cmd, err := New(ctx, program, args...)
	if err != nil {
		return "", err
	}
	return Run(ctx, cmd, program)
}

// Run collects the output in memory files. A pipe may be held open by a daemon that the command starts, and
// giving up on it after a delay could truncate the output on a slow host.
func Run(ctx context.Context, cmd *exec.Cmd, name string) (string, error) {
	var streams [2]*os.File
	for i := range streams {
		fd, err := unix.MemfdCreate("output", unix.MFD_CLOEXEC)
		if err != nil {
			return "", os.NewSyscallError("memfd_create", err)
		}
		streams[i] = os.NewFile(uintptr(fd), "the output of "+name)
		defer streams[i].Close()
	}
	if cmd.Stdout == nil {
		cmd.Stdout, cmd.Stderr = streams[0], streams[1]
	}
	read := func(file *os.File) (string, error) {
		text, err := io.ReadAll(io.NewSectionReader(file, 0, 1<<62))
		return strings.TrimSpace(string(text)), err
	}
	switch err := osthread.Do(cmd.Run); { // Pdeathsig follows the thread
	case err == nil || errors.Is(err, exec.ErrWaitDelay):
		return read(streams[0])
	case ctx.Err() != nil:
		return "", fmt.Errorf("%s did not finish: %w", name, context.Cause(ctx))
	default:
		said, _ := read(streams[1]) // it only adds detail
		return "", fmt.Errorf("%s: %w: %s", name, err, said[strings.LastIndexByte(said, '\n')+1:])
	}
}

// Detach has a command leave the agent's cgroup, umask and OOM protection. Its children supervise a workload.
func Detach(cmd *exec.Cmd, cgroup string) {
	// The agent removes empty cgroups at any time, hence the repetition.
	const script = `umask 022; echo 0 2>/dev/null >/proc/self/oom_score_adj
		for try in 1 2 3; do mkdir -p "$0" && echo $$ >"$0/cgroup.procs" && exec "$@"; done; exit 1`
	cmd.Args, cmd.Path = slices.Concat([]string{"sh", "-c", script, cgroup, cmd.Path}, cmd.Args[1:]), "/bin/sh"
}

var versionPattern = regexp.MustCompile(`(\d+)\.(\d+)`)

// AtLeast reports whether the first version number in a text is major.minor or later.
func AtLeast(text string, major, minor int) bool {
	var have [2]int
	_, err := fmt.Sscanf(versionPattern.FindString(text), "%d.%d", &have[0], &have[1])
	return err == nil && slices.Compare(have[:], []int{major, minor}) >= 0
}

// CheckVersion refuses a program that is older than major.minor. text has its version.
func CheckVersion(program, text string, major, minor int) error {
	if AtLeast(text, major, minor) {
		return nil
	}
	return sandbox.Refusef(fmt.Sprintf("upgrade it to %d.%d or later", major, minor), "%s has the unsupported version %q", program, versionPattern.FindString(text))
}

// Await polls until done is true or fails.
func Await(ctx context.Context, what string, done func() (bool, error)) error {
	for pause := time.Millisecond; ; pause = min(2*pause, 50*time.Millisecond) {
		if yes, err := done(); yes || err != nil {
			return err
		}
		if !wait.Sleep(ctx, pause) {
			return fmt.Errorf("waiting for %s: %w", what, context.Cause(ctx))
		}
	}
}

// Exists is true in case of doubt, so that the step that needs the path fails instead of being skipped.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENOTDIR)
}

// Digest hashes the content of files.
func Digest(paths ...string) (string, error) {
	hash := sha256.New()
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if err != nil {
			return "", err
		}
		hash.Write(data)
	}
	return fmt.Sprintf("%x", hash.Sum(nil)), nil
}
