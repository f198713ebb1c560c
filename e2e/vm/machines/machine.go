package machines

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/vm"
)

// A Machine is a running guest.
type Machine struct {
	Name    string // host-a, host-b or host-c
	Address string

	network *Network
	image   *Image
	dir     string
	number  int // the last byte of the address
	stop    context.CancelFunc
	stopped chan struct{}
	err     error // why QEMU is no longer running; set before stopped is closed

	mu     sync.Mutex
	series string // of the kernel for the next boot
	boots  int
}

// Start boots machine 0, 1 or 2 from an image, with a kernel series such as "6.1". It keeps the machine's disk and
// console log in dir, and does not wait for the boot.
func (n *Network) Start(ctx context.Context, index int, image *Image, series, dir string) (*Machine, error) {
	m := &Machine{
		Name: fmt.Sprintf("host-%c", 'a'+index), Address: fmt.Sprintf("10.88.0.%d", 11+index),
		network: n, image: image, dir: dir, number: 11 + index, series: series, stopped: make(chan struct{}),
	}
	overlay := exec.CommandContext(ctx, "qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", image.disk(), m.file("qcow2"))
	if out, err := overlay.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("creating the disk of %s: %w: %s", m.Name, err, out)
	}
	if err := m.writeSSHConfig(); err != nil {
		return nil, err
	}
	if err := n.configure(ctx, "tuntap add "+m.Name+" mode tap", "link set "+m.Name+" master br0 up"); err != nil {
		return nil, err
	}
	ctx, m.stop = context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		defer close(m.stopped)
		for m.err == nil {
			m.err = m.boot(ctx)
		}
	}()
	return m, nil
}

func (m *Machine) file(suffix string) string { return filepath.Join(m.dir, m.Name+"."+suffix) }

// speedParameters avoid what is slow under emulation. QEMU 7.2 translates a program again for each address that it is
// loaded at, and forgets its cache of jumps at each switch between processes. Labs and package vm keep random addresses.
const speedParameters = "mitigations=off init_on_alloc=0 tsc=reliable cryptomgr.notests norandmaps preempt=none"

// boot runs QEMU until the guest reboots, so that every boot can use another kernel.
func (m *Machine) boot(ctx context.Context) error {
	m.mu.Lock()
	kernel, initrd, err := m.image.kernel(m.series)
	m.boots++
	m.mu.Unlock()
	if err != nil {
		return err
	}
	var out strings.Builder
	cmd := exec.CommandContext(ctx, "qemu-system-x86_64", append(vm.Emulation(1, 2048),
		"-kernel", kernel, "-initrd", initrd,
		"-append", "root=/dev/vda ro console=ttyS0 quiet panic=-1 "+speedParameters+" systemd.hostname="+m.Name,
		"-drive", "file="+m.file("qcow2")+",format=qcow2,if=virtio,cache=unsafe", "-device", "virtio-rng-pci",
		"-chardev", "file,id=console,append=on,path="+m.file("console"), "-serial", "chardev:console",
		"-netdev", "tap,id=lan,script=no,downscript=no,ifname="+m.Name,
		"-device", fmt.Sprintf("virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:88:00:%d", m.number))...)
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(unix.SIGTERM) }, 10*time.Second // libfaketime cleans /dev/shm at exit
	if cmd.Env, err = m.network.slowClock(); err != nil {
		return err
	}
	if err := m.network.Run(cmd); err != nil {
		return fmt.Errorf("running QEMU for %s: %w %s", m.Name, err, out.String())
	}
	return nil
}

// SelectKernel chooses the kernel series for the next boot, in place of a boot loader.
func (m *Machine) SelectKernel(series string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.series = series
}

// Boots counts the machine's boots. A kernel panic causes one.
func (m *Machine) Boots() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.boots
}

// Console returns the output of all boots on the serial console.
func (m *Machine) Console() (string, error) {
	text, err := os.ReadFile(m.file("console"))
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	return string(text), err
}

// Stop cuts the machine's power.
func (m *Machine) Stop() {
	m.closeConnections()
	m.stop()
	<-m.stopped
}
