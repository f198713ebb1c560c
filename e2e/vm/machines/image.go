package machines

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// A Distribution is a Debian release with the packages that its image contains.
type Distribution struct {
	Suite    string
	Packages []string
}

var common = []string{
	"systemd-sysv", "udev", "dbus", "libpam-systemd", "apparmor", "openssh-server", "cron", "sudo", "kmod", "procps",
	"iproute2", "nftables", "curl", "initramfs-tools", "zstd", "linux-image-cloud-amd64",
	"redis-server", "postgresql", "logrotate", "python3", "docker.io", "busybox-static",
}

var (
	// Debian12 can boot Linux 6.1 and 6.12.
	Debian12 = Distribution{"bookworm", append(slices.Clip(common), "linux-image-6.12-cloud-amd64")}
	// Debian13 has Linux 6.12, a current systemd and current container runtimes.
	Debian13 = Distribution{"trixie", append(slices.Clip(common), "docker-cli", "podman", "crun", "netavark", "aardvark-dns")}
)

// An Image is a read-only root file system with the kernels that can boot it.
type Image struct{ dir string }

func (i *Image) disk() string { return filepath.Join(i.dir, "disk.raw") }

// key is the SSH key that root accepts.
func (i *Image) key() string { return filepath.Join(i.dir, "key") }

// kernel returns the kernel and initramfs of a series such as "6.1".
func (i *Image) kernel(series string) (kernel, initrd string, err error) {
	found, err := filepath.Glob(filepath.Join(i.dir, "vmlinuz-"+series+".*"))
	if err != nil || len(found) != 1 {
		return "", "", fmt.Errorf("image %s has %d kernels of series %s", i.dir, len(found), series)
	}
	release := strings.TrimPrefix(filepath.Base(found[0]), "vmlinuz-")
	return found[0], filepath.Join(i.dir, "initrd.img-"+release), nil
}

//go:embed image.sh
var imageScript string

// Image returns the distribution's image from the directory cache, and builds it first if necessary. That takes
// several minutes. A change to the packages or to the build script makes a new image.
func (d Distribution) Image(ctx context.Context, cache string) (*Image, error) {
	packages := strings.Join(d.Packages, ",")
	sum := sha256.Sum256([]byte(packages + imageScript))
	image := &Image{filepath.Join(cache, fmt.Sprintf("%s-%x", d.Suite, sum[:6]))}
	if err := os.MkdirAll(cache, 0o700); err != nil {
		return nil, err
	}
	lock, err := os.Create(filepath.Join(cache, d.Suite+".lock"))
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return nil, fmt.Errorf("locking %s: %w", lock.Name(), err)
	}
	if _, err := os.Stat(image.dir); err == nil {
		return image, nil
	}

	// Remove outdated images and the remains of an interrupted build.
	outdated, err := filepath.Glob(filepath.Join(cache, d.Suite+"-*"))
	if err != nil {
		return nil, err
	}
	for _, dir := range outdated {
		if err := os.RemoveAll(dir); err != nil {
			return nil, err
		}
	}
	partial := image.dir + ".partial"
	build := exec.CommandContext(ctx, "sh", "-c", imageScript, "image.sh", partial, d.Suite, packages)
	// The private mount namespace keeps an interrupted build's /dev and /proc out of the cache.
	build.SysProcAttr = &unix.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("building the %s image: %w\n%s", d.Suite, err, out[max(0, len(out)-4000):])
	}
	return image, os.Rename(partial, image.dir)
}
