package lifecycle

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
)

// Descriptors of devices and kinds that this machine or its kernel does not have, as /proc shows them where they are: none is
// taken for something that can move, and each is called by its name. Those that can be made here are in TestBlockers
// (package source).
func TestUnmovable(t *testing.T) {
	character := func(major, minor uint32) unix.Stat_t {
		return unix.Stat_t{Mode: unix.S_IFCHR | 0o600, Rdev: unix.Mkdev(major, minor)}
	}
	anonymous, memory := unix.Stat_t{Mode: 0o600}, unix.Stat_t{Mode: 0o600, Size: 4096}
	for _, tt := range []struct {
		link string
		st   unix.Stat_t
		what string
	}{
		{"/dev/kvm", character(10, 232), "the hypervisor device (KVM)"},
		{"anon_inode:kvm-vm", anonymous, "a virtual machine (KVM)"},
		{"anon_inode:kvm-vcpu:0", anonymous, "a virtual machine (KVM)"},
		{"/dev/vhost-net", character(10, 238), "vhost"},
		{"/dev/vfio/vfio", character(10, 196), "VFIO"},
		{"/dev/vfio/12", character(511, 0), "VFIO"},
		{"anon_inode:[vfio-device]", anonymous, "VFIO"},
		{"/dev/dri/renderD128", character(226, 128), "a GPU"},
		{"/dev/nvidiactl", character(195, 255), "a GPU"},
		{"/dev/nvidia-uvm", character(510, 0), "a GPU"},
		{"/dev/kfd", character(509, 0), "a GPU"},
		{"/dmabuf:", memory, "dma-buf"},
		{"anon_inode:sync_file", anonymous, "a GPU fence"},
		{"/dev/infiniband/uverbs0", character(231, 192), "RDMA"},
		{"/dev/snd/pcmC0D0p", character(116, 3), "a sound card"},
		{"/dev/video0", character(81, 0), "a camera"},
		{"/dev/input/event0", character(13, 64), "an input device"},
		{"/dev/bus/usb/001/002", character(189, 1), "a USB device"},
		{"/dev/watchdog", character(10, 130), "the host's watchdog"},
		{"/dev/rtc0", character(250, 0), "a character device"},
		{"/dev/tty1", character(4, 1), "a console or serial terminal"},
		{"/dev/ttyUSB0", character(188, 0), "a console or serial terminal"},
		{"/dev/sda1", unix.Stat_t{Mode: unix.S_IFBLK, Rdev: unix.Mkdev(8, 1)}, "a block device"},
		{"anon_inode:bpf_link", anonymous, "eBPF"},
		{"anon_inode:[something new]", anonymous, "[something new]"},
	} {
		t.Run(tt.link, func(t *testing.T) {
			o := &kind.OpenFile{PID: 812, FD: 5, Link: tt.link, Stat: tt.st}
			if kind, known := classify(o); known {
				t.Fatalf("it is taken for a %s", kind)
			}
			d := &kind.ProcessDump{TreeDump: &kind.TreeDump{Findings: &kind.Findings{}}}
			d.BlockFile(o)
			kindtest.OnlyBlocker(t, d.Blockers, migrate.CodeDescriptor, tt.what)
			if b := d.Blockers[0]; !strings.HasPrefix(b.Detail, "descriptor 5 of process 812 is "+tt.link) || b.Hint == "" {
				t.Errorf("it says %v", b)
			}
		})
	}
}
