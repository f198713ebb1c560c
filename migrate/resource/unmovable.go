package resource

import (
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/procfs"
)

// An unmovable kind of descriptor is one whose state belongs to the kernel or the devices of one host.
type unmovable struct {
	prefix string // of what /proc/PID/fd/FD says
	what   string
	hint   string
}

const (
	withoutTheRing   = "have the program do without it: many have a setting for that"
	endThatProfiler  = "end the profiler, and begin anew on the new host"
	loadThemThere    = "have the program unload what it has loaded, and load it on the new host"
	moveTheMachine   = "move the virtual machine by its own means (of QEMU: migrate)"
	withoutGraphics  = "have the program do without the graphics processor, or restart it on the new host"
	withoutTheDevice = "have the program close it: the device stays here"
)

// unmovables are those that are known by name. The first one that fits counts. Those that are not among them cannot move
// either, and are reported by what /proc says alone.
var unmovables = []unmovable{
	{"anon_inode:[io_uring]", "a ring of io_uring", withoutTheRing},
	{"anon_inode:[userfaultfd]", "a userfaultfd, by which page faults are handled", "have the program close it"},
	{"anon_inode:[perf_event]", "a performance counter (perf)", endThatProfiler},
	{"anon_inode:bpf", "an eBPF program, map or link", loadThemThere},
	{"anon_inode:btf", "eBPF type information", loadThemThere},
	{"anon_inode:kvm", "a virtual machine (KVM)", moveTheMachine},
	{"anon_inode:[vfio", "a device that the program drives itself (VFIO)", withoutTheDevice},
	{"anon_inode:[landlock-ruleset]", "a set of Landlock's rules that is not in force yet", "try again when the program has begun to work"},
	{"anon_inode:[fscontext]", "a file system that is being mounted", "try again when it is mounted"},
	{"anon_inode:seccomp notify", "a supervisor of other processes' system calls (seccomp)", "end what it supervises first"},
	{"anon_inode:sync_file", "a fence of a graphics processor", withoutGraphics},
	{"/dmabuf:", "memory of a device (dma-buf)", withoutGraphics},
	{"/secretmem", "memory that the kernel hides from everybody else (memfd_secret)", "have the program do without secret memory"},

	{"/dev/kvm", "the door to virtual machines (KVM)", moveTheMachine},
	{"/dev/vhost", "the door to a virtual machine's devices (vhost)", moveTheMachine},
	{"/dev/vfio/", "a device that the program drives itself (VFIO)", withoutTheDevice},
	{"/dev/iommu", "a device that the program drives itself (IOMMUFD)", withoutTheDevice},
	{"/dev/dri/", "a graphics processor", withoutGraphics},
	{"/dev/nvidia", "a graphics processor", withoutGraphics},
	{"/dev/kfd", "a graphics processor", withoutGraphics},
	{"/dev/accel/", "an accelerator", withoutGraphics},
	{"/dev/infiniband/", "an adapter for RDMA", "have the program use TCP instead"},
	{"/dev/fuse", "a file system that the program serves (FUSE)", "unmount it first"},
	{"/dev/net/tun", "a network device of the program's (TUN, TAP)", "have the program remove the device first"},
	{"/dev/tap", "a network device of the program's (macvtap)", "have the program remove the device first"},
	{"/dev/userfaultfd", "the door to userfaultfds", "have the program close it"},
	{"/dev/kmsg", "the kernel's log of this host", "have the program close it, or start it on the new host"},
	{"/dev/watchdog", "what resets this host when the program is gone", "leave the program where it is: each host has its own"},
	{"/dev/snd/", "a sound card", withoutTheDevice},
	{"/dev/video", "a camera, or a codec", withoutTheDevice},
	{"/dev/input/", "a keyboard, a mouse or the like", withoutTheDevice},
	{"/dev/uinput", "a keyboard, a mouse or the like of the program's", withoutTheDevice},
	{"/dev/bus/usb/", "a USB device", withoutTheDevice},
	{"/dev/mem", "the memory of this host", withoutTheDevice},
	{"/dev/cpu", "a setting of this host's processors", withoutTheDevice},
	{"/dev/console", "the console of this host", withoutTerminal},
	{"/dev/tty", "a terminal of this host", withoutTerminal},
	{"/dev/pts/", "a terminal of another process", withoutTerminal},
}

// blockFile reports a descriptor of a kind that cannot move, by the name that /proc gives it and, if it is known, by what it is.
func (d *TreeDump) blockFile(o *openFile) {
	u := unmovable{hint: "close it before the move"}
	for _, known := range unmovables {
		if strings.HasPrefix(o.link, known.prefix) {
			u = known
			break
		}
	}
	if u.what == "" {
		u.what = map[uint32]string{
			unix.S_IFBLK: "a disk, or a part of one",
			unix.S_IFCHR: "a device of this host",
			unix.S_IFREG: "a file of huge pages (hugetlbfs)",
			unix.S_IFDIR: "a mount that has no place (open_tree(2), fsmount(2))",
		}[o.st.Mode&unix.S_IFMT]
	}
	if u.what != "" {
		u.what = ", " + u.what
	}
	d.Block(migrate.CodeDescriptor, u.hint, "%v is %s%s", o, o.link, u.what)
}

// passOver does that, and notes a file in its place that every host has: so reading can go on.
func (d *TreeDump) passOver(o *openFile, f *image.File) {
	d.blockFile(o)
	f.Kind, f.Path = image.FileDevice, os.DevNull
}

// isMounted reports a mount of a process's mount namespace (proc_pid_mountinfo(5)).
func isMounted(pid, id int) bool {
	mounts, err := procfs.Process{PID: pid}.Read("mountinfo")
	if err != nil {
		return true
	}
	for m := range mountEntries(string(mounts)) {
		if m.id == strconv.Itoa(id) {
			return true
		}
	}
	return false
}
