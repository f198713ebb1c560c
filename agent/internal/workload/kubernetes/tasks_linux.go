package kubernetes

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/network/podnet"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

// criNamespace is the kubelet's namespace in containerd.
const criNamespace = "k8s.io"

// A task is a running container of a pod, or the one that holds its sandbox.
type task struct {
	pid    int
	bundle string
	shim   int
	args   []string // of the shim, which all containers of the pod share
	config *specs.Spec
}

func (t *task) id() string      { return filepath.Base(t.bundle) }
func (t *task) uid() string     { return t.config.Annotations[oci.PodUIDKey] }
func (t *task) name() string    { return t.config.Annotations[oci.NameKey] }
func (t *task) isSandbox() bool { return t.config.Annotations[oci.TypeKey] == "sandbox" }

// pod returns NAMESPACE/NAME.
func (t *task) pod() string {
	return t.config.Annotations[oci.NamespaceKey] + "/" + t.config.Annotations[oci.PodNameKey]
}

func (t *task) found() *sandbox.Found {
	name := fmt.Sprintf("%.180s_%s", strings.Replace(t.pod(), "/", "_", 1), cmp.Or(t.name(), "POD"))
	return &sandbox.Found{
		PID: t.pid, Prefix: migrate.ContainerPrefix, Manager: traits.Manager, Name: name, ID: t.id(),
		Supervisor: t.shim, Arguments: t.args, Bundle: t.bundle, Group: migrate.PodPrefix + t.pod(), Infra: t.isSandbox(),
	}
}

func taskOf(f *sandbox.Found) (*task, error) {
	config, err := oci.ReadConfig(f.Bundle)
	return &task{f.PID, f.Bundle, f.Supervisor, f.Arguments, config}, err
}

// tasksOf lists the tasks of those shims that belong to the kubelet.
func tasksOf(shims []int) (all []*task, err error) {
	args, dirs := make(map[int][]string), make(map[string]bool)
	for _, shim := range shims {
		list, err1 := command.Arguments(shim)
		cwd, err2 := procfs.Process{PID: shim}.Link("cwd")
		if err := cmp.Or(err1, err2); procfs.UnlessGone(err) != nil {
			return nil, err
		} else if err == nil && command.Flag(list, "-namespace") == criNamespace {
			args[shim], dirs[filepath.Dir(cwd)] = list, true
		}
	}
	for dir := range dirs {
		bundles, err := os.ReadDir(dir)
		if procfs.UnlessGone(err) != nil {
			return nil, err
		}
		for _, b := range bundles {
			if t, err := readTask(filepath.Join(dir, b.Name()), args); procfs.UnlessGone(err) != nil {
				return nil, fmt.Errorf("reading container %.12s: %w", b.Name(), err)
			} else if t != nil {
				all = append(all, t)
			}
		}
	}
	return all, nil
}

// readTask returns nil unless the bundle's process is a child of one of the shims.
func readTask(bundle string, shims map[int][]string) (*task, error) {
	text, err := os.ReadFile(filepath.Join(bundle, "init.pid"))
	if err != nil || len(text) == 0 {
		return nil, err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return nil, err
	}
	stat, err := procfs.Process{PID: pid}.Stat()
	if err != nil || shims[stat.PPID] == nil {
		return nil, err
	}
	config, err := oci.ReadConfig(bundle)
	if err != nil || config.Annotations[oci.SandboxKey] != command.Flag(shims[stat.PPID], "-id") {
		return nil, err
	}
	return &task{pid, bundle, stat.PPID, shims[stat.PPID], config}, nil
}

// tasks lists the node's tasks that match.
func tasks(match func(*task) bool) ([]*task, error) {
	shims, err := command.Daemons("containerd-shim")
	if err != nil {
		return nil, err
	}
	all, err := tasksOf(shims)
	return slices.DeleteFunc(all, func(t *task) bool { return !match(t) }), err
}

// containersOf lists the running containers of a pod.
func containersOf(uid string) ([]*task, error) {
	return tasks(func(t *task) bool { return t.uid() == uid && !t.isSandbox() })
}

var errNotRunning = errors.New("the pod is not running on this node")

// sandboxOf returns the process that holds a pod's namespaces.
func sandboxOf(uid string) (int, error) {
	all, err := tasks(func(t *task) bool { return t.uid() == uid && t.hasNetwork() })
	if len(all) == 0 {
		return 0, cmp.Or(err, errNotRunning)
	}
	return all[0].pid, nil
}

// hasNetwork reports a sandbox that does not use the node's network.
func (t *task) hasNetwork() bool {
	return t.isSandbox() && slices.ContainsFunc(t.config.Linux.Namespaces, func(n specs.LinuxNamespace) bool { return n.Type == specs.NetworkNamespace })
}

// inPod calls f in the network namespace of a pod.
func inPod(uid string, f func() error) error {
	pid, err := sandboxOf(uid)
	if err != nil {
		return err
	}
	return sandbox.InNetwork(pid, f)
}

// ifRunning is inPod for a step that an ended pod does not need.
func ifRunning(uid string, f func() error) error {
	if err := inPod(uid, f); !errors.Is(err, errNotRunning) {
		return err
	}
	return nil
}

// podAddresses maps the addresses of the node's pods to the processes that hold their sandboxes.
func podAddresses() (map[netip.Addr]int, error) {
	all, err := tasks((*task).hasNetwork)
	pids := make(map[netip.Addr]int)
	for _, t := range all {
		err = errors.Join(err, procfs.UnlessGone(sandbox.InNetwork(t.pid, func() error {
			addresses, err := podnet.Addresses()
			for _, a := range addresses {
				pids[a] = t.pid
			}
			return err
		})))
	}
	return pids, err
}

func (t *task) cgroup() (freezer.Group, error) {
	root, err := freezer.Mount()
	if err != nil {
		return freezer.Group{}, err
	}
	return freezer.Of(root, t.pid)
}

// open opens a path of the container. Its symbolic links cannot lead to the node's files.
func (t *task) open(path string, flags uint64) (*os.File, error) {
	root, err := os.Open(procfs.Process{PID: t.pid}.Path("root"))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	for {
		fd, err := unix.Openat2(int(root.Fd()), path, &unix.OpenHow{Flags: flags | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
		if err == nil {
			return os.NewFile(uintptr(fd), path), nil
		} else if !errors.Is(err, unix.EAGAIN) { // any rename on the node can cause that
			return nil, &os.PathError{Op: "openat2", Path: path, Err: err}
		}
	}
}

// resolve follows the symbolic links in a path of the container, such as /var/run.
func (t *task) resolve(path string) (string, error) {
	file, err := t.open(path, unix.O_PATH)
	if err != nil {
		return "", err
	}
	defer file.Close()
	return os.Readlink(fmt.Sprint("/proc/self/fd/", file.Fd()))
}
