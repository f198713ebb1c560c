package kubernetes

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A fence keeps the kubelet from starting containers of the pod that has this directory.
//
// The kubelet writes the pod's hosts file before it creates any container, and gives up if that fails. The fence puts
// a directory in its place; running containers keep their mount of the file. Unlike a limit on the pod's cgroup,
// this survives a reboot and needs no cgroup per pod. The kubelet removes it with the pod.
type fence string

const hostsFile = "etc-hosts"

// fenceMu serializes the changes that a pod's containers make in parallel.
var fenceMu sync.Mutex

func (f fence) hosts() string  { return filepath.Join(string(f), hostsFile) }
func (f fence) aside() string  { return f.hosts() + ".pagurus" }
func (f fence) sealed() string { return filepath.Join(f.hosts(), "migrated") }

func (f fence) raise() error {
	fenceMu.Lock()
	defer fenceMu.Unlock()
	info, err := os.Lstat(f.hosts())
	if err == nil && !info.IsDir() {
		if err = os.MkdirAll(f.aside(), 0o700); err == nil {
			err = f.exchange()
		}
	}
	if err != nil {
		return fmt.Errorf("keeping the kubelet from restarting the pod: %w", err)
	}
	return nil
}

// lift undoes raise.
func (f fence) lift() error {
	fenceMu.Lock()
	defer fenceMu.Unlock()
	if f.isSealed() {
		return errMigrated
	}
	info, err := os.Lstat(f.hosts())
	if err == nil && info.IsDir() {
		err = f.exchange()
	}
	if err == nil {
		err = os.Remove(f.aside())
	}
	return procfs.UnlessGone(err)
}

var errMigrated = errors.New("the pod has migrated, and must not run on this node again")

// seal makes the fence permanent.
func (f fence) seal() error { return procfs.UnlessGone(os.WriteFile(f.sealed(), nil, 0o600)) }

func (f fence) isSealed() bool {
	_, err := os.Lstat(f.sealed())
	return err == nil
}

func (f fence) exchange() error {
	dir, err := os.Open(string(f))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := unix.Renameat2(unix.AT_FDCWD, f.hosts(), unix.AT_FDCWD, f.aside(), unix.RENAME_EXCHANGE); err != nil {
		return &os.PathError{Op: "renameat2", Path: f.hosts(), Err: err}
	}
	return dir.Sync()
}

// kubeletDir returns the kubelet's directory of a container's pod.
func (t *task) kubeletDir() (string, error) {
	for _, m := range t.config.Mounts {
		if m.Destination == "/etc/hosts" && strings.HasSuffix(m.Source, "/"+t.uid()+"/"+hostsFile) {
			return filepath.Dir(m.Source), nil
		}
	}
	return "", sandbox.Refusef("use hostAliases instead", "container %s of pod %s mounts a volume at /etc/hosts", t.name(), t.pod())
}

// fenceOf finds the fence of a pod that may have no running container, as after a reboot.
func fenceOf(uid string) (fence, error) {
	all, err := containersOf(uid)
	if err != nil {
		return "", err
	}
	for _, t := range all {
		if dir, err := t.kubeletDir(); err == nil {
			return fence(dir), nil
		}
	}
	root := "/var/lib/kubelet"
	kubelets, err := command.Daemons("kubelet")
	for _, pid := range kubelets {
		args, failed := command.Arguments(pid)
		root, err = cmp.Or(command.Flag(args, "--root-dir"), root), errors.Join(err, failed)
	}
	return fence(filepath.Join(root, "pods", uid)), err
}
