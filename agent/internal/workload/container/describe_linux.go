package container

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// Describe fills in what all containers have in common, and returns the OCI configuration. volumes are the manager's.
func (t Traits) Describe(f *sandbox.Found, s *sandbox.Sandbox, m *sandbox.Member, volumes []sandbox.Volume) (*specs.Spec, error) {
	config, err := oci.ReadConfig(f.Bundle)
	switch {
	case err != nil:
		return nil, err
	case s.Has("user"):
		return nil, sandbox.Refusef("run it without a user namespace", "container %s has a user namespace, which is not supported", f.Name)
	case !s.Has("mnt"):
		return nil, sandbox.Refusef("give it a mount namespace", "container %s shares the host's mount namespace", f.Name)
	case config.Process.Terminal:
		return nil, sandbox.Refusef("run it without a terminal (-t)", "container %s has a terminal, which is not supported", f.Name)
	}
	var carried []string
	for _, v := range volumes {
		if !v.External {
			carried = append(carried, v.Path)
		}
	}
	if err := checkSharing(s, f.Name, f.PID, carried); err != nil {
		return nil, err
	}
	proc := procfs.Process{PID: f.PID}
	mounts, err := proc.Mounts()
	if err != nil {
		return nil, err
	}
	t.classify(s, m, config, mounts, func(path string) bool { return isLarge(proc.Path("root" + path)) })
	m.Carried, m.Addressable = slices.Sorted(slices.Values(append(m.Carried, carried...))), t.HighLevel
	m.Streams, err = pipesOf(f.Supervisor)
	return config, err
}

// classify decides how the content of each mount migrates. A large tmpfs is carried like a volume,
// because release 5088287 sends the files of a layer whole.
func (t Traits) classify(s *sandbox.Sandbox, m *sandbox.Member, config *specs.Spec, mounts []*procfs.Mount, large func(path string) bool) {
	mounts = slices.DeleteFunc(mounts, func(k *procfs.Mount) bool {
		return sandbox.Below("/proc", k.Mountpoint) || sandbox.Below("/sys", k.Mountpoint)
	})
	m.Mounts = convert.Each(mounts, func(k *procfs.Mount) string { return k.Mountpoint })
	for _, mount := range mounts {
		path, tmpfs := mount.Mountpoint, false
		for _, c := range config.Mounts { // the last one hides the others
			if filepath.Clean(c.Destination) == path {
				tmpfs = c.Type == "tmpfs" || path == "/dev/shm" && s.Has("ipc") && t.inStateDirectory(c.Source, m.ID)
			}
		}
		nested := slices.ContainsFunc(m.Mounts, func(other string) bool { return other != path && sandbox.Below(path, other) })
		switch {
		case !strings.HasPrefix(mount.Options, "rw"), path == "/dev":
		case path == "/":
			for option := range strings.SplitSeq(mount.VFSOptions, ",") {
				if upper, ok := strings.CutPrefix(option, "upperdir="); ok && filepath.IsAbs(upper) {
					m.Upper = upper
				}
			}
			m.Layers = append(m.Layers, "/")
		case !tmpfs || slices.Contains(m.Layers, path) || slices.Contains(m.Carried, path):
		case !nested && large(path):
			m.Carried = append(m.Carried, path)
		default:
			m.Layers = append(m.Layers, path)
		}
	}
}

func isLarge(tmpfs string) bool {
	const largeBytes, largeFiles = 4 << 20, 1000
	var st unix.Statfs_t
	_ = unix.Statfs(tmpfs, &st) // then it counts as small
	return (st.Blocks-st.Bfree)*uint64(st.Bsize) > largeBytes || st.Files-st.Ffree > largeFiles
}

// pipesOf identifies the pipes of a supervisor; 0 has none.
func pipesOf(pid int) (ids [][2]uint64, err error) {
	if pid == 0 {
		return nil, nil
	}
	links, err := procfs.Process{PID: pid}.FDLinks()
	for _, l := range links {
		var st unix.Stat_t
		if unix.Stat(l.Path, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFIFO {
			ids = append(ids, [2]uint64{st.Dev, st.Ino})
		}
	}
	return ids, err
}

// checkSharing refuses a container that shares a namespace or a carried volume with another container.
func checkSharing(s *sandbox.Sandbox, name string, init int, carried []string) error {
	self := procfs.Process{PID: init}
	mounts, err := self.Mounts()
	if err != nil {
		return err
	}
	mounts = slices.DeleteFunc(mounts, func(m *procfs.Mount) bool { return !slices.Contains(carried, m.Mountpoint) })
	pids, err := procfs.All()
	for _, pid := range pids {
		other := procfs.Process{PID: pid}
		if status, err := other.Status(); procfs.UnlessGone(err) != nil {
			return err
		} else if err != nil || pid == init || len(status.NSPIDs) < 2 || status.NSPIDs[1] != 1 {
			continue
		}
		for _, namespace := range []string{"net", "ipc", "uts"} {
			ours, err1 := self.Link("ns/" + namespace)
			theirs, err2 := other.Link("ns/" + namespace)
			if err := errors.Join(err1, procfs.UnlessGone(err2)); err != nil {
				return err
			}
			if s.Has(namespace) && ours == theirs {
				return sandbox.Refusef("stop the other container", "container %s shares its %s namespace with the container of process %d", name, namespace, pid)
			}
		}
		theirs, err := other.Mounts()
		if procfs.UnlessGone(err) != nil && !errors.Is(err, unix.EINVAL) { // EINVAL: it is a zombie
			return err
		}
		for _, m := range mounts {
			if slices.ContainsFunc(theirs, func(t *procfs.Mount) bool { return t.Major == m.Major && t.Minor == m.Minor && t.Root == m.Root }) {
				return sandbox.Refusef("stop the other container", "the volume at %s of container %s is also in use by the container of process %d", m.Mountpoint, name, pid)
			}
		}
	}
	return err
}
