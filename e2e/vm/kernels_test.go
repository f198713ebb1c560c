package vm

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/e2e/lab"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestTwoKernels moves programs from one kernel to an older one, and back, several times: between two guests, each with an agent.
func TestTwoKernels(t *testing.T) {
	testenv.Long(t)
	testenv.Tool(t, "qemu-system-x86_64")
	configuration, err := lab.Configure(lab.Options{Hosts: 2, Coordinators: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(configuration) })
	dir := t.TempDir()
	built := make(map[string]string)
	for _, name := range []string{"cmd/migratectl", "cmd/migrate-agent", "cmd/migrate-coordinator", "e2e/workload", "e2e/vm/host"} {
		built[module+name] = filepath.Join(dir, filepath.Base(name))
		build(t, "build", "-o", built[module+name], "./"+name)
	}
	ports := []int{freePort(t), freePort(t)}
	// One waits for the other.
	guests, ctx := errgroup.WithContext(t.Context())
	for i, suite := range []string{"bookworm-backports", ""} {
		kernel := debianKernel(t, suite)
		t.Logf("host %d has kernel %s", i, kernel.Release)
		args := []string{configuration, "host-a", "host-b", "epoll"}
		if i > 0 {
			args = []string{configuration, "host-b"}
		}
		own := filepath.Join(dir, kernel.Release)
		if err := os.Mkdir(own, 0o755); err != nil {
			t.Fatal(err)
		}
		guest := Guest{
			Kernel: kernel, Modules: append(modules, network...), MemoryMB: 1536, CPUs: 2, Built: built, Files: []string{configuration},
			Link:  &Link{Own: ports[i], Other: ports[1-i]},
			Tests: []TestBinary{{Package: args[1], File: built[module+"e2e/vm/host"], Args: args}},
		}
		guests.Go(func() error {
			var failed error
			err := guest.Boot(ctx, own, func(line string) { t.Log(kernel.Release, line) }, func(o Outcome) {
				if o.Status != "0" {
					failed = fmt.Errorf("%s ended with %s", o.Package, o.Status)
				}
			})
			return errors.Join(failed, err)
		})
	}
	if err := guests.Wait(); errors.Is(err, ErrUnavailable) {
		testenv.Missing(t, err)
	} else if err != nil {
		t.Error(err)
	}
}

// network are the modules of a guest's network card.
var network = []string{
	"drivers/virtio/virtio_ring.ko", "drivers/virtio/virtio.ko", "drivers/virtio/virtio_pci_legacy_dev.ko", "drivers/virtio/virtio_pci_modern_dev.ko", "drivers/virtio/virtio_pci.ko",
	"net/core/failover.ko", "drivers/net/net_failover.ko", "drivers/net/virtio_net.ko",
}

func freePort(t *testing.T) int {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).Port
}
