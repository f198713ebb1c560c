package workload

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// migrationLabel marks a container that a migration has created, so that an abort removes no other.
const migrationLabel = "io.pagurus.migration"

// ociConfig is the part of a bundle's config.json that matters here.
type ociConfig struct {
	Process struct {
		Terminal bool
		Args     []string
	}
	Root struct {
		Path     string
		Readonly bool
	}
	Mounts []ociMount
	Hooks  map[string][]object
	Linux  struct {
		Sysctl     map[string]string
		Namespaces []struct{ Type, Path string }
	}
}

type ociMount struct {
	Destination, Type, Source string
	Options                   []string
}

// describeContainer fills in what all runtimes have in common. volumes are the manager's.
func (d *Description) describeContainer(f *Found, volumes []Volume) (config ociConfig, err error) {
	if err := readJSON(filepath.Join(f.bundle, "config.json"), &config); err != nil {
		return config, err
	}
	w := &d.Workload
	switch {
	case w.Has("user"):
		return config, refusef("run it without a user namespace", "container %s has a user namespace, which is not supported", f.Name)
	case !w.Has("mnt"):
		return config, refusef("give it a mount namespace", "container %s shares the host's mount namespace", f.Name)
	case config.Process.Terminal:
		return config, refusef("run it without a terminal (-t)", "container %s has a terminal, which is not supported", f.Name)
	}
	if err := checkSharing(f, w, volumes); err != nil {
		return config, err
	}
	mounts, err := procfs.Process{PID: f.PID}.Mounts()
	if err != nil {
		return config, err
	}
	for _, m := range mounts {
		if !below("/proc", m.Mountpoint) && !below("/sys", m.Mountpoint) {
			w.Mounts = append(w.Mounts, m.Mountpoint)
		}
	}
	for _, m := range mounts {
		d.classify(f, m, &config)
	}
	for _, v := range volumes {
		if !v.External {
			w.Carried = append(w.Carried, v.Path)
		}
	}
	slices.Sort(w.Carried)
	d.Streams, err = pipesOf(f.supervisor)
	return config, err
}

func below(dir, path string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// classify decides how the content of a mount migrates. A large tmpfs is carried like a volume,
// because the second release sends the files of a layer whole.
func (d *Description) classify(f *Found, m *procfs.Mount, config *ociConfig) {
	const largeBytes, largeFiles = 4 << 20, 1000
	w := &d.Workload
	tmpfs := false
	for _, c := range config.Mounts { // the last one hides the others
		if filepath.Clean(c.Destination) == m.Mountpoint {
			tmpfs = c.Type == "tmpfs" || m.Mountpoint == "/dev/shm" && w.Has("ipc") && inStateDirectory(c.Source, f.Manager, f.ID)
		}
	}
	switch {
	case !strings.HasPrefix(m.Options, "rw"), m.Mountpoint == "/dev", !slices.Contains(w.Mounts, m.Mountpoint):
	case m.Mountpoint == "/":
		for option := range strings.SplitSeq(m.VFSOptions, ",") {
			if upper, ok := strings.CutPrefix(option, "upperdir="); ok && filepath.IsAbs(upper) {
				d.Upper = upper
			}
		}
		w.Layers = append(w.Layers, "/")
	case tmpfs && !slices.Contains(w.Layers, m.Mountpoint) && !slices.Contains(w.Carried, m.Mountpoint):
		var fs unix.Statfs_t
		_ = unix.Statfs(procfs.Process{PID: f.PID}.Path("root"+m.Mountpoint), &fs) // then it counts as small
		nested := slices.ContainsFunc(w.Mounts, func(other string) bool { return other != m.Mountpoint && below(m.Mountpoint, other) })
		if large := (fs.Blocks-fs.Bfree)*uint64(fs.Bsize) > largeBytes || fs.Files-fs.Ffree > largeFiles; large && !nested {
			w.Carried = append(w.Carried, m.Mountpoint)
		} else {
			w.Layers = append(w.Layers, m.Mountpoint)
		}
	}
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
func checkSharing(f *Found, w *image.Workload, volumes []Volume) error {
	self := procfs.Process{PID: f.PID}
	mounts, err := self.Mounts()
	if err != nil {
		return err
	}
	mounts = slices.DeleteFunc(mounts, func(m *procfs.Mount) bool {
		return !slices.ContainsFunc(volumes, func(v Volume) bool { return v.Path == m.Mountpoint && !v.External })
	})
	pids, err := procfs.All()
	for _, pid := range pids {
		other := procfs.Process{PID: pid}
		if status, err := other.Status(); unlessGone(err) != nil {
			return err
		} else if err != nil || pid == f.PID || len(status.NSPIDs) < 2 || status.NSPIDs[1] != 1 {
			continue
		}
		for _, name := range []string{"net", "ipc", "uts"} {
			ours, err1 := self.Link("ns/" + name)
			theirs, err2 := other.Link("ns/" + name)
			if err := errors.Join(err1, unlessGone(err2)); err != nil {
				return err
			}
			if w.Has(name) && ours == theirs {
				return refusef("stop the other container", "container %s shares its %s namespace with the container of process %d", f.Name, name, pid)
			}
		}
		theirs, err := other.Mounts()
		if unlessGone(err) != nil && !errors.Is(err, unix.EINVAL) { // EINVAL: it is a zombie
			return err
		}
		for _, m := range mounts {
			if slices.ContainsFunc(theirs, func(t *procfs.Mount) bool { return t.Major == m.Major && t.Minor == m.Minor && t.Root == m.Root }) {
				return refusef("stop the other container", "the volume at %s of container %s is also in use by the container of process %d", m.Mountpoint, f.Name, pid)
			}
		}
	}
	return err
}

// compareSandbox makes sure that the destination's manager has built what the source has.
func compareSandbox(w *image.Workload, pid int) error {
	namespaces, err1 := namespacesOf(pid)
	mounts, err2 := procfs.Process{PID: pid}.Mounts()
	if err := errors.Join(err1, err2); err != nil {
		return fmt.Errorf("inspecting the placeholder process: %w", err)
	}
	if !slices.Equal(namespaces, w.Namespaces) {
		return refusef("configure both hosts alike; namespaces that the program has created itself are not supported",
			"%s has the namespaces %v on the source, but gets %v on the destination", w.Name, w.Namespaces, namespaces)
	}
	for _, path := range w.Mounts {
		if !slices.ContainsFunc(mounts, func(m *procfs.Mount) bool { return m.Mountpoint == path }) {
			return refusef("unmount it, or configure both hosts alike", "%s has a mount at %s that %s does not create on the destination", w.Name, path, w.Manager)
		}
	}
	var carried []Volume
	for _, path := range w.Carried {
		carried = append(carried, Volume{Path: path})
	}
	if !w.Container() {
		return nil
	}
	return checkSharing(&Found{PID: pid, Name: w.Name}, w, carried)
}

// Fresh returns the carried directories whose content at the destination is of no value: new volumes, and tmpfs mounts.
func (in *Instance) Fresh(w *image.Workload) []string {
	spec, _ := specOf[struct{ Volumes []Volume }](in) // Check has decoded it
	return slices.DeleteFunc(slices.Clone(w.Carried), func(path string) bool {
		at := func(v Volume) bool { return v.Path == path }
		return slices.ContainsFunc(spec.Volumes, at) && !slices.ContainsFunc(in.Created, at)
	})
}

// checkVolumes returns the volumes that this host lacks and a start may create.
func checkVolumes(manager string, wanted []Volume, have []string) (missing []Volume, err error) {
	for _, v := range wanted {
		switch {
		case slices.Contains(have, v.Name):
		case v.External || !validName.MatchString(v.Name):
			return nil, refusef(fmt.Sprintf("create it there with %s volume create, and give it its content", manager),
				"volume %s does not exist on the destination, and is not copied because it is read-only or not local", v.Name)
		default:
			missing = append(missing, v)
		}
	}
	return missing, nil
}

func refusePaused(name, resume string) error {
	return refusef("run "+resume+" "+name, "container %s is paused", name)
}

// refuseImage reports an image that the destination does not have. found is the ID that its name has there.
func refuseImage(manager, name, id, found string) error {
	hint := fmt.Sprintf("copy the source's image to the destination (%[1]s save, %[1]s load)", manager)
	short := func(id string) string { return fmt.Sprintf("%.12s", strings.TrimPrefix(id, "sha256:")) }
	if found == "" {
		return refusef(hint, "the destination does not have the image %s (%s)", name, short(id))
	}
	return refusef(hint, "the image %s is %s on the source, but %s on the destination", name, short(id), short(found))
}

func refuseName(name, remove string) error {
	return refusef("rename it, or remove it there with "+remove+" "+name, "a container named %s already exists on the destination", name)
}
