package worker

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// A Volume is a directory of the host that a worker copies whole, without the mounts that containers have in it.
type Volume struct {
	Name string `json:"name"`
	Host string `json:"host"`
	// Covered are files that are mount points in a container. Replacing one would detach that mount.
	Covered []string `json:"covered,omitempty"`
}

// cloneVolumes returns detached mounts by name. It leaves out a volume that an abort has removed already.
func cloneVolumes(all []Volume) (map[string]int, error) {
	trees := make(map[string]int)
	for _, v := range all {
		switch fd, err := unix.OpenTree(unix.AT_FDCWD, v.Host, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC); {
		case err == nil:
			trees[v.Name] = fd
		case !errors.Is(err, unix.ENOENT):
			closeAll(slices.Collect(maps.Values(trees)))
			return nil, &os.PathError{Op: "open_tree", Path: v.Host, Err: err}
		}
	}
	return trees, nil
}

func mountVolumes(all []Volume, trees map[string]int) error {
	if len(trees) == 0 {
		return nil
	}
	// The copies of the host's mounts are still their peers.
	err := unix.Mount("", "/sys", "", unix.MS_REC|unix.MS_PRIVATE, "")
	if err == nil {
		err = unix.Mount("tmpfs", image.VolumePath(""), "tmpfs", 0, "mode=700")
	}
	for _, v := range all {
		if tree, ok := trees[v.Name]; ok && err == nil {
			err = v.mount(tree)
		}
	}
	if err != nil {
		return fmt.Errorf("mounting the volumes: %w", err)
	}
	return nil
}

func (v Volume) mount(tree int) error {
	at := image.VolumePath(v.Name)
	err := os.Mkdir(at, 0o700)
	if err == nil {
		err = unix.MoveMount(tree, "", unix.AT_FDCWD, at, unix.MOVE_MOUNT_F_EMPTY_PATH)
	}
	if err == nil {
		err = unix.Mount("", at, "", unix.MS_PRIVATE, "")
	}
	for _, name := range v.Covered { // the copy leaves mount points alone
		if file := path.Join(at, name); err == nil {
			err = unix.Mount(file, file, "", unix.MS_BIND, "")
		}
	}
	return err
}
