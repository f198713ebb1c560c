package nodeagent

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/trust"
)

const nodePath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// onNode calls f on a thread in the namespaces of the node's init. Processes that f starts inherit them.
func onNode(f func() error) error {
	return osthread.Do(func() error {
		init, err := unix.PidfdOpen(1, 0)
		if err == nil {
			defer unix.Close(init)
			err = unix.Unshare(unix.CLONE_FS)
		}
		if err == nil {
			err = unix.Setns(init, unix.CLONE_NEWNS|unix.CLONE_NEWIPC|unix.CLONE_NEWUTS|unix.CLONE_NEWCGROUP)
		}
		if err != nil {
			return fmt.Errorf("entering the node's namespaces, which needs a privileged pod with hostPID: %w", err)
		}
		return f()
	})
}

// put writes a file unless it has that content.
func put(path string, content []byte, mode os.FileMode, group int) error {
	if old, err := os.ReadFile(path); err != nil || !bytes.Equal(old, content) {
		if err := cmp.Or(os.MkdirAll(filepath.Dir(path), 0o755), atomicfile.Write(path, content, mode)); err != nil {
			return err
		}
	}
	return os.Chown(path, 0, group)
}

func output(ctx context.Context, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env, cmd.Stderr = []string{nodePath}, &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(out), nil
}

// A daemon is restarted at once when it exits. The kubelet's back-off would leave processes frozen for minutes.
type daemon struct {
	dir     string
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func startDaemon(role trust.Role, dir string, log *slog.Logger) *daemon {
	ctx, cancel := context.WithCancel(context.Background())
	d, id := &daemon{dir: dir, cancel: cancel}, uint32(idOf(role))
	run := func() error {
		cmd := exec.CommandContext(ctx, program(role), "--config", filepath.Join(dir, configFile))
		cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = "/", []string{nodePath}, os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL, Credential: &syscall.Credential{Uid: id, Gid: id}}
		cmd.Cancel = func() error { return cmd.Process.Signal(unix.SIGTERM) }
		return cmd.Run()
	}
	d.running.Go(func() {
		for err := onNode(run); wait.Sleep(ctx, 500*time.Millisecond); err = onNode(run) {
			log.Warn("restarting a daemon", "role", role, "error", err)
		}
	})
	return d
}

// stop waits for the daemon to exit. d may be nil.
func (d *daemon) stop() {
	if d != nil {
		d.cancel()
		d.running.Wait()
	}
}
