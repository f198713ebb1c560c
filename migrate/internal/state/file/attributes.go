package file

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
)

// CheckAttributes reports a memfd or deleted file with extended attributes that this host cannot store.
// tmpfs has had user attributes since Linux 6.6.
func CheckAttributes(c *kind.Check, o *image.Object) {
	if len(o.Attributes) == 0 {
		return
	}
	place := stage.NearestDirectory(o.Name)
	if o.Kind == image.ObjectMemfd {
		fd, err := unix.MemfdCreate("probe", unix.MFD_CLOEXEC)
		if err != nil {
			c.Block(migrate.CodeKernelFeature, "try again", "creating a memfd to check for extended attributes: %v", err)
			return
		}
		defer unix.Close(fd)
		place = kind.DescriptorPath(fd)
	}
	for _, a := range o.Attributes {
		switch _, err := unix.Getxattr(place, a.Name, nil); {
		case err == nil || errors.Is(err, unix.ENODATA):
			continue
		case errors.Is(err, unix.EOPNOTSUPP):
			c.Block(migrate.CodeKernelFeature, "choose another host; tmpfs and memfds need Linux 6.6 or later for this",
				"the unnamed file %s uses the extended attribute %s, which the destination's file system does not support", o.Name, a.Name)
		default:
			c.Block(migrate.CodeKernelFeature, "try again", "checking that the destination can store the extended attribute %s of %s: %v", a.Name, o.Name, err)
		}
		return
	}
}
