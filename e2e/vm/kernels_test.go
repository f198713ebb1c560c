package vm

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
)

// TestTwoKernels moves programs between two guests with Linux 6.12 and 6.1, in both directions: a busy server, a Go
// program, and the small programs of ../testdata/kinds. The cases are in ./host; -guest.run selects among them.
func TestTwoKernels(t *testing.T) {
	testenv.Long(t)
	testenv.Tool(t, "qemu-system-x86_64")
	configuration, err := lab.Configure(lab.Options{Hosts: 2, Coordinators: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(configuration) })
	dir := t.TempDir()
	built := map[string]string{"kinds": filepath.Join(dir, "kinds")}
	sources, _ := filepath.Glob("../testdata/kinds/*.c") // the pattern is well-formed
	// No kernel migrates the programs of refused.c.
	compile(t, built["kinds"], slices.DeleteFunc(sources, func(path string) bool { return filepath.Base(path) == "refused.c" })...)
	for _, name := range []string{"cmd/migrate-agent", "cmd/migrate-coordinator", "e2e/workload", "e2e/vm/host"} {
		built[module+name] = filepath.Join(dir, filepath.Base(name))
		build(t, "build", "-o", built[module+name], "./"+name)
	}
	ports := []int{freePort(t), freePort(t)}
	// One waits for the other.
	guests, ctx := errgroup.WithContext(t.Context())
	for i, suite := range []string{"bookworm-backports", ""} {
		kernel := debianKernel(t, suite)
		t.Logf("host %d has kernel %s", i, kernel.Release)
		args := []string{configuration, "host-a", *tests}
		if i > 0 {
			args = []string{configuration, "host-b"}
		}
		own := filepath.Join(dir, kernel.Release)
		if err := os.Mkdir(own, 0o755); err != nil {
			t.Fatal(err)
		}
		guest := Guest{
			Kernel: kernel, Modules: slices.Concat(modules, network), MemoryMB: 1536, CPUs: 1, Built: built, Files: []string{configuration},
			Tools: []string{"sh", "bash", "sleep", "true", "ip", "sed", "sort", "sysctl"}, // which the small programs run
			Link:  &Link{Own: ports[i], Other: ports[1-i]},
			Tests: []TestBinary{{Package: args[1], File: built[module+"e2e/vm/host"], Args: args}},
		}
		guests.Go(func() error {
			var failed error
			err := guest.Boot(ctx, own, func(line string) { t.Log(kernel.Release, line) }, func(o Outcome) {
				passes := func(line string) bool { return strings.HasPrefix(line, "--- PASS: ") }
				if o.Status != "0" {
					failed = fmt.Errorf("%s ended with %s", o.Package, o.Status)
				} else if i == 0 && !slices.ContainsFunc(o.Lines, passes) {
					failed = errors.New("no case has run")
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

// network are the modules of a guest's network card, and of the sockets and devices that the small programs use.
var network = []string{
	"drivers/virtio/virtio_ring.ko", "drivers/virtio/virtio.ko", "drivers/virtio/virtio_pci_legacy_dev.ko", "drivers/virtio/virtio_pci_modern_dev.ko", "drivers/virtio/virtio_pci.ko",
	"net/core/failover.ko", "drivers/net/net_failover.ko", "drivers/net/virtio_net.ko",
	"drivers/net/tun.ko", "net/ipv4/raw_diag.ko",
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
