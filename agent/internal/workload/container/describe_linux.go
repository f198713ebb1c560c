package container

import (
	"cmp"
	"os"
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

// Describe fills in what all containers have in common, and returns the OCI configuration. runtime is the OCI runtime's executable.
func (t Traits) Describe(f *sandbox.Found, s *sandbox.Sandbox, m *sandbox.Member, runtime string) (*specs.Spec, error) {
	config, err := oci.ReadConfig(f.Bundle)
	switch {
	case err != nil:
		return nil, err
	case s.Has("user"):
		return nil, sandbox.Refusef("run it without a user namespace", "container %s has a user namespace, which is not supported", f.Name)
	case !s.Has("mnt"):
		return nil, sandbox.Refusef("give it a mount namespace", "container %s shares the host's mount namespace", f.Name)
	case config.Process.SelinuxLabel != "":
		return nil, RefuseSELinux(f.Name, "source")
	case config.Process.Terminal && !t.HighLevel:
		return nil, sandbox.Refusef("run it without a terminal (-t), or with Docker or Podman", "container %s has a terminal, which only its client holds", f.Name)
	}
	if r, err := oci.Of(runtime); err != nil {
		return nil, err
	} else if r != oci.Default {
		m.Runtime = r.Program()
		m.Require(sandbox.FeatureCrun)
	}
	proc := procfs.Process{PID: f.PID}
	if config.Process.Terminal {
		stat, err := proc.Stat()
		if m.Console = stat.TTY; err != nil || m.Console == 0 {
			return nil, cmp.Or(err, sandbox.Refusef("run it without a terminal (-t)", "container %s has given up its controlling terminal", f.Name))
		}
	}
	mounts, err := proc.Mounts()
	if err != nil {
		return nil, err
	}
	t.classify(s, m, config, mounts, func(path string) bool { return isLarge(proc.Path("root" + path)) })
	m.Streams, err = pipesOf(f.Supervisor)
	return config, err
}

// ShimRuntime returns the executable of the OCI runtime that containerd's shim uses for a container.
func ShimRuntime(f *sandbox.Found) (string, error) {
	if shim := filepath.Base(f.Arguments[0]); shim != "containerd-shim-runc-v2" {
		return "", sandbox.Refusef("run it with the runtime io.containerd.runc.v2", "container %s is run by %s, which is not supported", f.Name, shim)
	}
	name, err := os.ReadFile(filepath.Join(f.Bundle, "runtime"))
	return string(name), err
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
				tmpfs = c.Type == "tmpfs" || path == "/dev/shm" && s.Has("ipc") && t.inStateDirectory(c.Source, m)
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
