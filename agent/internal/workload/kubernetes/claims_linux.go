package kubernetes

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// The kubelet names the directory of a persistent volume after the PersistentVolume.
const csiPlugin, localPlugin = "kubernetes.io~csi", "kubernetes.io~local-volume"

// A persistentVolume is a [migrate.PodVolume] on one of the two nodes.
type persistentVolume struct {
	sandbox.Location
	name, dir string
}

// claims finds the volumes that are copied out of the container's pod, or into it.
func (t *task) claims(r *sandbox.Replacement) (all []persistentVolume, err error) {
	podDir, err := t.kubeletDir()
	if err != nil {
		return nil, err
	}
	for _, v := range r.Volumes {
		volume := v.From
		if t.uid() == r.To {
			volume = v.To
		}
		c := persistentVolume{name: v.Name}
		if c.dir, err = volumeDir(podDir, volume); err == nil {
			c.Location, err = sandbox.Locate(c.dir)
		}
		if err != nil {
			return nil, fmt.Errorf("finding volume %s of pod %s: %w", v.Name, t.pod(), err)
		}
		for _, other := range all {
			if other.Contains(c.Location) || c.Contains(other.Location) {
				return nil, sandbox.Refusef(hintEvict, "the volumes %s and %s of pod %s overlap", other.name, c.name, t.pod())
			}
		}
		all = append(all, c)
	}
	return all, nil
}

// volumeDir returns where a node has a persistent volume of a pod.
func volumeDir(podDir, volume string) (string, error) {
	if filepath.IsAbs(volume) {
		return filepath.EvalSymlinks(volume)
	}
	for _, dir := range []string{filepath.Join(podDir, "volumes", csiPlugin, volume, "mount"), filepath.Join(podDir, "volumes", localPlugin, volume)} {
		var st unix.Statx_t
		if err := unix.Statx(unix.AT_FDCWD, dir, 0, 0, &st); procfs.UnlessGone(err) != nil {
			return "", &os.PathError{Op: "statx", Path: dir, Err: err}
		} else if st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 { // a bare directory would end with the pod
			return dir, nil
		}
	}
	return "", fmt.Errorf("the kubelet has not mounted the PersistentVolume %q", volume)
}

// measureClaims sets the Needs of the container that copies the pod's volumes.
func measureClaims(ctx context.Context, m *sandbox.Member) (err error) {
	m.Needs = make(map[string]sandbox.Usage)
	for _, v := range m.Replacement.Volumes {
		if dir := m.Dirs[v.Name]; dir != "" && err == nil {
			m.Needs[v.Name], err = usageOf(ctx, dir)
		}
	}
	return err
}

func usageOf(ctx context.Context, dir string) (u sandbox.Usage, err error) {
	const blockBytes = 512
	counted := make(map[uint64]bool)
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err = cmp.Or(err, unix.Lstat(path, &st)); err == nil && !counted[st.Ino] {
			counted[st.Ino], u.Bytes, u.Inodes = true, u.Bytes+uint64(st.Blocks)*blockBytes, u.Inodes+1
		}
		return cmp.Or(procfs.UnlessGone(err), ctx.Err())
	})
	return u, err
}

// checkRoom refuses new volumes that are not empty, or too small. Several may share a file system.
func checkRoom(claims []persistentVolume, needs map[string]sandbox.Usage) error {
	const hint = "expand the claim, free space on the destination, or choose another node"
	taken := make(map[[2]int]sandbox.Usage)
	for _, c := range claims {
		var free unix.Statfs_t
		if err := cmp.Or(c.mustBeEmpty(), unix.Statfs(c.dir, &free)); err != nil {
			return err
		}
		device, need := [2]int{c.Major, c.Minor}, needs[c.name]
		sum := sandbox.Usage{Bytes: taken[device].Bytes + need.Bytes, Inodes: taken[device].Inodes + need.Inodes}
		switch bytes := free.Bavail * uint64(free.Frsize); {
		case free.Blocks > 0 && sum.Bytes > bytes:
			return sandbox.Refusef(hint, "not enough space for volume %s on the destination: %d MiB are needed, and %d MiB are free", c.name, sum.Bytes>>20+1, bytes>>20)
		case free.Files > 0 && sum.Inodes > free.Ffree:
			return sandbox.Refusef(hint, "not enough inodes for volume %s on the destination: %d are needed, and %d are free", c.name, sum.Inodes, free.Ffree)
		}
		taken[device] = sum
	}
	return nil
}

// mustBeEmpty allows directories and empty files, which the kubelet and the runtime create as mount points.
func (c persistentVolume) mustBeEmpty() error {
	return filepath.Walk(c.dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil || info.IsDir() || info.Mode().IsRegular() && info.Size() == 0 {
			return err
		}
		return &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeFileDiffers, "empty that volume, or choose another node",
			"the destination's volume for %s already has data, such as %s", c.name, path)}
	})
}
