package ns

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A server may confine a worker to a new network or IPC namespace, as vsftpd does. Such a namespace has no state
// as long as it is empty, so the destination creates another. Its sysctls have the destination's defaults.

var emptyKinds = map[string]struct {
	flag    int
	content func() (string, error) // called inside the namespace
}{
	"net": {unix.CLONE_NEWNET, networkContent},
	"ipc": {unix.CLONE_NEWIPC, ipcContent},
}

// noteEmpty takes a namespace of a single-threaded descendant for an empty one. link is as in "net:[4026531840]".
func noteEmpty(d *kind.ProcessDump, link string) bool {
	name, number, _ := strings.Cut(link, ":")
	id, err := strconv.ParseUint(strings.Trim(number, "[]"), 10, 64)
	if _, known := emptyKinds[name]; !known || err != nil || len(d.Process.Threads) != 1 || d.Proc.PID == d.Root {
		return false
	}
	d.Process.EmptyNamespaces = append(d.Process.EmptyNamespaces, image.EmptyNamespace{Kind: name, ID: id})
	return true
}

// checkEmpty blocks a process whose namespaces are not empty after all.
func checkEmpty(d *kind.ProcessDump) error {
	for _, n := range d.Process.EmptyNamespaces {
		namespace, err := os.Open(d.Proc.Path("ns/" + n.Kind))
		if err != nil {
			return err
		}
		var content string
		err = osthread.Do(func() (err error) {
			if err = unix.Setns(int(namespace.Fd()), emptyKinds[n.Kind].flag); err == nil {
				content, err = emptyKinds[n.Kind].content()
			}
			return err
		})
		if err := errors.Join(err, namespace.Close()); err != nil {
			return fmt.Errorf("inspecting the %s namespace of process %d: %w", n.Kind, d.Proc.PID, err)
		}
		if content != "" {
			d.Block(migrate.CodeNamespace, "wait until that process has exited; only empty namespaces are recreated", "process %d has its own %s namespace, with %s", d.Proc.PID, n.Kind, content)
		}
	}
	return nil
}

// defaultDevices exist in every network namespace once their modules are loaded.
var defaultDevices = strings.Fields("lo sit0 tunl0 gre0 gretap0 erspan0 ip_vti0 ip6_vti0 ip6tnl0 ip6gre0")

// networkContent need not look for sockets, which are refused by their descriptors.
func networkContent() (string, error) {
	devices, err := net.Interfaces()
	for _, device := range devices {
		if device.Flags&net.FlagUp != 0 || !slices.Contains(defaultDevices, device.Name) {
			return "the interface " + device.Name, nil
		}
	}
	return "", err
}

func ipcContent() (string, error) {
	for _, table := range []string{"shm", "sem", "msg"} {
		text, err := os.ReadFile("/proc/sysvipc/" + table)
		if procfs.UnlessGone(err) != nil || bytes.Count(text, []byte("\n")) > 1 {
			return "System V objects", err
		}
	}
	config, err := unix.Fsopen("mqueue", unix.FSOPEN_CLOEXEC)
	if errors.Is(err, unix.ENODEV) {
		return "", nil
	} else if err != nil {
		return "", os.NewSyscallError("fsopen", err)
	}
	defer unix.Close(config)
	if err := unix.FsconfigCreate(config); err != nil {
		return "", os.NewSyscallError("fsconfig", err)
	}
	mount, err := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return "", os.NewSyscallError("fsmount", err)
	}
	defer func() { go unix.Close(mount) }() // unmounting waits for an RCU grace period
	queues, err := os.ReadDir(kind.DescriptorPath(mount))
	if len(queues) > 0 {
		return "POSIX message queues", nil
	}
	return "", err
}

// firstMembers has the process that has created each namespace.
var firstMembers = kind.PerRestore(func() *map[image.EmptyNamespace]int { return &map[image.EmptyNamespace]int{} })

func restoreEmpty(r *kind.ProcessRestore) error {
	for _, n := range r.Process.EmptyNamespaces {
		k, known := emptyKinds[n.Kind]
		if !known {
			return fmt.Errorf("cannot create a %.20q namespace", n.Kind)
		}
		if first := (*firstMembers(r))[n]; first == 0 {
			(*firstMembers(r))[n] = r.Shell.PID()
			r.Queue().Call(unix.SYS_UNSHARE, uintptr(k.flag))
		} else if err := join(r, procfs.Process{PID: first}.Path("ns/"+n.Kind)); err != nil {
			return err
		}
	}
	return r.Flush()
}

func join(r *kind.ProcessRestore, path string) error {
	namespace, err := os.Open(path)
	if err != nil {
		return err
	}
	defer namespace.Close()
	fd, err := r.Lend(int(namespace.Fd()))
	if err == nil {
		r.Queue().Call(unix.SYS_SETNS, fd, 0)
		r.Queue().Call(unix.SYS_CLOSE, fd)
	}
	return err
}
