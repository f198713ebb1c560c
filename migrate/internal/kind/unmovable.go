package kind

import (
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// An unmovable kind of descriptor is one whose state belongs to the kernel or the devices of one host.
type unmovable struct {
	prefix string // of what /proc/PID/fd/FD says
	what   string
	hint   string
}

// ioUringLink is the name that /proc gives to io_uring descriptors and mappings.
const ioUringLink = "anon_inode:[io_uring]"

const (
	withoutTheRing   = "restart the program with io_uring disabled"
	endThatProfiler  = "stop the profiler, and start it again after the migration"
	loadThemThere    = "make the program unload its eBPF objects, and load them again after the migration"
	moveTheMachine   = "use the hypervisor's own live migration (in QEMU: migrate)"
	withoutGraphics  = "disable hardware acceleration in the program, or restart it on the destination"
	withoutTheDevice = "make the program close it: devices cannot be migrated"
)

// unmovables are those that are known by name. The first one that fits counts. Those that are not among them cannot move
// either, and are reported by what /proc says alone.
var unmovables = []unmovable{
	{ioUringLink, "an io_uring instance", withoutTheRing},
	{"anon_inode:[userfaultfd]", "a user-space page fault handler", "make the program close it before the migration"},
	{"anon_inode:[perf_event]", "a performance counter (perf)", endThatProfiler},
	{"anon_inode:bpf", "an eBPF program, map or link", loadThemThere},
	{"anon_inode:btf", "eBPF type information", loadThemThere},
	{"anon_inode:kvm", "a virtual machine (KVM)", moveTheMachine},
	{"anon_inode:[vfio", "a passthrough device (VFIO)", withoutTheDevice},
	{"anon_inode:[landlock-ruleset]", "a Landlock ruleset that is not enforced yet", "try again after the program has finished starting"},
	{"anon_inode:[fscontext]", "a file system that is being mounted", "try again after the mount has completed"},
	{"anon_inode:seccomp notify", "a seccomp notification listener", "stop the supervised processes, and make the program close the listener"},
	{"anon_inode:sync_file", "a GPU fence", withoutGraphics},
	{"/dmabuf:", "device memory (dma-buf)", withoutGraphics},
	{"/secretmem", "secret memory (memfd_secret)", "restart the program with memfd_secret disabled"},

	{"/dev/kvm", "the hypervisor device (KVM)", moveTheMachine},
	{"/dev/vhost", "a virtio back end (vhost)", moveTheMachine},
	{"/dev/vfio/", "a passthrough device (VFIO)", withoutTheDevice},
	{"/dev/iommu", "a passthrough device (IOMMUFD)", withoutTheDevice},
	{"/dev/dri/", "a GPU", withoutGraphics},
	{"/dev/nvidia", "a GPU", withoutGraphics},
	{"/dev/kfd", "a GPU", withoutGraphics},
	{"/dev/accel/", "an accelerator", withoutGraphics},
	{"/dev/infiniband/", "an RDMA adapter", "configure the program to use TCP instead"},
	{"/dev/fuse", "a file system served by the program (FUSE)", "unmount the file system first"},
	{"/dev/tap", "a virtual network interface (macvtap)", "make the program remove the interface first"},
	{"/dev/userfaultfd", "the userfaultfd device", "make the program close it before the migration"},
	{"/dev/kmsg", "the kernel log", "make the program close it, or restart the program on the destination"},
	{"/dev/watchdog", "the host's watchdog", "do not migrate this program: each host needs its own watchdog daemon"},
	{"/dev/snd/", "a sound card", withoutTheDevice},
	{"/dev/video", "a camera or video codec", withoutTheDevice},
	{"/dev/input/", "an input device", withoutTheDevice},
	{"/dev/uinput", "a virtual input device", withoutTheDevice},
	{"/dev/bus/usb/", "a USB device", withoutTheDevice},
	{"/dev/mem", "the host's physical memory", withoutTheDevice},
	{"/dev/cpu", "a CPU control device", withoutTheDevice},
	{"/dev/console", "the system console", withoutTerminal},
	{"/dev/tty", "a console or serial terminal", withoutTerminal},
	{"/dev/pts/", "a terminal of another process", withoutTerminal},
}

// BlockFile reports a descriptor of a kind that cannot move, by the name that /proc gives it and, if it is known, by what it is.
func (d *TreeDump) BlockFile(o *OpenFile) {
	u := unmovable{hint: "make the program close it before the migration"}
	for _, known := range unmovables {
		if strings.HasPrefix(o.Link, known.prefix) {
			u = known
			break
		}
	}
	if u.what == "" {
		u.what = map[uint32]string{
			unix.S_IFBLK: "a block device",
			unix.S_IFCHR: "a character device",
			unix.S_IFREG: "a hugetlbfs file",
			unix.S_IFDIR: "a detached mount (open_tree(2), fsmount(2))",
		}[o.Stat.Mode&unix.S_IFMT]
	}
	if u.what != "" {
		u.what = ", " + u.what
	}
	d.Block(migrate.CodeDescriptor, u.hint, "%v is %s%s, which cannot be migrated", o, o.Link, u.what)
}

// MappingHint returns the hint for an unsupported mapping: that of its descriptor, if the file type is known.
func MappingHint(name string) string {
	for _, known := range unmovables {
		if strings.HasPrefix(name, known.prefix) {
			return known.hint
		}
	}
	return "disable the feature that creates this mapping, or restart the program on the destination"
}

// PassOver does that, and notes a file in its place that every host has: so reading can go on.
func (d *TreeDump) PassOver(o *OpenFile, f *image.File) {
	d.BlockFile(o)
	f.Kind, f.Path = image.FileDevice, os.DevNull
}

// IsMounted reports a mount of a process's mount namespace (proc_pid_mountinfo(5)).
func IsMounted(pid, id int) bool {
	mounts, err := procfs.Process{PID: pid}.Mounts()
	return err != nil || slices.ContainsFunc(mounts, func(m *procfs.Mount) bool { return m.ID == id })
}
