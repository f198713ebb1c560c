package nodeagent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/kube/internal/containerdconf"
)

// restartMarker exists from a change of containerd's configuration until containerd has been restarted.
const restartMarker = homeDir + "/restart-containerd"

// configureContainerd adds the handler for replacement pods. Restarting containerd does not affect running containers.
func (n *Node) configureContainerd(ctx context.Context) error {
	executable, path, err := findContainerd()
	if err != nil {
		return err
	}
	if err := addHandler(ctx, executable, path); err != nil {
		return fmt.Errorf("cannot add a runtime to %s, which is unchanged: %w", path, err)
	}
	if _, err := os.Stat(restartMarker); err != nil {
		return procfs.UnlessGone(err)
	}
	n.Log.Info("restarting containerd to load the runtime", "config", path)
	if _, err := output(ctx, n.RestartContainerd...); err != nil {
		return fmt.Errorf("%w; set containerd.restartCommand in the chart", err)
	}
	return os.Remove(restartMarker)
}

// addHandler lets containerd read the new file before it replaces the old one.
func addHandler(ctx context.Context, executable, path string) error {
	old, err := os.ReadFile(path)
	if procfs.UnlessGone(err) != nil {
		return err
	}
	trial := path + ".pagurus-new" // imports are relative to its directory
	defer os.Remove(trial)
	effective := func(content []byte) (string, error) {
		if err := put(trial, content, 0o600, 0); err != nil {
			return "", err
		}
		return output(ctx, executable, "--config", trial, "config", "dump")
	}
	before, err := effective(old)
	if err != nil {
		return err
	}
	text, err := containerdconf.Add(string(old), before, agentDataDir+"/workloads/runc")
	if err != nil || text == string(old) {
		return err
	}
	after, err := effective([]byte(text))
	if err := cmp.Or(err, containerdconf.Verify(before, after)); err != nil {
		return err
	}
	mode := os.FileMode(0o644)
	if info, err := os.Stat(path); err == nil {
		mode = info.Mode().Perm()
	}
	if err := errors.Join(put(path+".pagurus-old", old, mode, 0), put(restartMarker, nil, 0o600, 0)); err != nil {
		return err
	}
	return atomicfile.Write(path, []byte(text), mode)
}

// findContainerd returns the program and the configuration file of the daemon that runs this pod.
func findContainerd() (executable, config string, err error) {
	shim, err := arguments(os.Getppid())
	socket := flagOf(shim, "-address")
	if err != nil || socket == "" {
		return "", "", cmp.Or(err, errors.New("this node's container runtime is not containerd"))
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return "", "", os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)
	if err := unix.Connect(fd, &unix.SockaddrUnix{Name: socket}); err != nil {
		return "", "", fmt.Errorf("connecting to containerd at %s: %w", socket, err)
	}
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return "", "", os.NewSyscallError("getsockopt", err)
	}
	args, err1 := arguments(int(peer.Pid))
	executable, err2 := procfs.Process{PID: int(peer.Pid)}.Link("exe")
	if executable, _ = procfs.CutDeleted(executable); filepath.Base(executable) != "containerd" {
		return "", "", cmp.Or(err2, fmt.Errorf("containerd is part of %s; add the runtime yourself, and set containerd.configure=false in the chart", executable))
	}
	config = cmp.Or(flagOf(args, "--config"), flagOf(args, "-c"), "/etc/containerd/config.toml")
	if target, err := filepath.EvalSymlinks(config); err == nil {
		config = target
	}
	return executable, config, err1
}

func arguments(pid int) ([]string, error) {
	text, err := procfs.Process{PID: pid}.Read("cmdline")
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == 0 || r == '=' }), err
}

func flagOf(args []string, name string) string {
	if at := slices.Index(args, name); at >= 0 && at+1 < len(args) {
		return args[at+1]
	}
	return ""
}
