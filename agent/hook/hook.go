// Package hook runs the programs that hooks name. They have the agent's rights, so it runs only what the agent's user alone can have
// put into one directory: a coordinator chooses among them, and brings none. Its functions may be called from any goroutine.
package hook

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// exitVeto is EX_NOPERM of sysexits.h, with which no program ends by accident.
const exitVeto = 77

// mark is in the environment of each.
const mark = "PAGURUS_HOOK=1"

// A Veto is a program's word that a migration is not to go on.
type Veto struct{ Reason string }

func (v *Veto) Error() string { return "vetoed: " + v.Reason }

// Run runs a program with the point as its argument and the call as its input. When ctx ends it is killed, with its process group. The
// error is a [*Veto], or tells how it has failed and what it has said last.
func Run(ctx context.Context, dir, program string, point migrate.Point, call []byte) error {
	if !slices.Contains(migrate.Points, point) && !point.ForAddress() {
		return fmt.Errorf("unknown hook point %.30q", point)
	}
	path, err := find(dir, program)
	if err != nil {
		return err
	}
	var said tail
	cmd := exec.CommandContext(ctx, path, string(point))
	cmd.Dir, cmd.Env = "/", []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", mark}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(call), &said, &said
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
	cmd.WaitDelay = 100 * time.Millisecond // for what it has left behind with its output
	switch err := cmd.Run(); {
	case err == nil, errors.Is(err, exec.ErrWaitDelay):
		return nil
	case cmd.ProcessState.ExitCode() == exitVeto:
		return &Veto{said.lastLine()}
	default:
		return fmt.Errorf("%s: %w: %s", program, cmp.Or(ctx.Err(), err), cmp.Or(said.lastLine(), "no output"))
	}
}

// find returns the path of a program that nobody else can have written.
func find(dir, program string) (string, error) {
	if dir == "" {
		return "", errors.New("the agent has no hooks_dir")
	}
	if !migrate.IsProgramName(program) {
		return "", fmt.Errorf("%.70q is not a valid file name", program)
	}
	path := filepath.Join(dir, program)
	target, err := filepath.EvalSymlinks(path)
	if err != nil {
		return "", fmt.Errorf("program %s not found in the agent's hooks_dir %s: %w", program, dir, err)
	}
	for _, name := range []string{dir, filepath.Dir(target), target} {
		var stat unix.Stat_t
		if err := unix.Stat(name, &stat); err != nil {
			return "", fmt.Errorf("%s: %w", name, err)
		}
		if stat.Uid != 0 && int(stat.Uid) != os.Geteuid() || stat.Mode&0o022 != 0 {
			return "", fmt.Errorf("%s is writable by users other than root: run chown root and chmod go-w on it", name)
		}
	}
	return path, nil
}

// Is reports whether a process is a program that Run runs.
func Is(p migrate.Process) bool {
	return p.PPID == os.Getpid() && procfs.Process{PID: p.PID}.HasVariable(mark)
}

// A tail is the end of what was written to it.
type tail struct{ text []byte }

const tailBytes = 400

func (t *tail) Write(p []byte) (int, error) {
	t.text = append(t.text, p[max(0, len(p)-tailBytes):]...)
	t.text = t.text[max(0, len(t.text)-tailBytes):]
	return len(p), nil
}

func (t *tail) lastLine() string {
	text := bytes.TrimSpace(t.text)
	return strings.ToValidUTF8(string(text[bytes.LastIndexByte(text, '\n')+1:]), "?")
}
