package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

func blockersOf(ctx context.Context, t *testing.T, p *testbed.Process, to string, flags ...string) []migrate.Finding {
	t.Helper()
	var c migrate.Check
	if _, stderr, err := bed.Run(ctx, &c, append([]string{"check", fmt.Sprint(p.PID), "--from", p.Host, "--to", to}, flags...)...); err != nil {
		t.Fatalf("check: %v: %s", err, stderr)
	}
	return c.Blockers
}

// expectOneBlocker fails unless check reports exactly one blocker, with a hint and some text.
func expectOneBlocker(ctx context.Context, t *testing.T, p *testbed.Process, text string) {
	t.Helper()
	if all := blockersOf(ctx, t, p, "host-b"); len(all) != 1 || !strings.Contains(all[0].Detail, text) || all[0].Hint == "" {
		t.Errorf("blockers = %v, want one with %q", all, text)
	}
}

func TestRefusedPrograms(t *testing.T) {
	program, _ := compileKinds(t)
	for kind, text := range map[string]string{"compat": "32-bit code", "gpu": "uses a GPU", "sandbox": "nested sandbox"} {
		t.Run(kind, func(t *testing.T) {
			ctx := limit(t, testenv.Timeout)
			p := start(ctx, t, "host-a", program, "$ASK", kind)
			expectOneBlocker(ctx, t, p, text)
			content(ctx, t, p)
		})
	}
}

// awaitFile waits until a file contains a text.
func awaitFile(ctx context.Context, t *testing.T, path, text string) {
	t.Helper()
	for {
		have, _ := os.ReadFile(path) // it may not exist yet
		if strings.Contains(string(have), text) {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("%s has %q, want %q in it", path, have, text)
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// leaseReporter holds a write lease on a local file, and writes its state to another file on each SIGUSR1.
const leaseReporter = `
import fcntl, os, signal, socket, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
f = os.open(sys.argv[2], int(sys.argv[4]))
os.lseek(f, 3, os.SEEK_SET)
fcntl.fcntl(f, fcntl.F_SETLEASE, fcntl.F_WRLCK)
print("ready", flush=True)
while signal.sigwait({signal.SIGUSR1}):
    with open(sys.argv[3], "w") as out:
        print(socket.gethostname(), fcntl.fcntl(f, fcntl.F_GETLEASE), os.lseek(f, 0, os.SEEK_CUR), os.pread(f, 99, 0), file=out)`

// If each host has its own file, the lease is in place when the process resumes.
func TestWriteLeaseOnLocalFile(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for name, tt := range map[string]struct {
		mode  int
		hosts []string
		flags []string
	}{
		"carried":   {os.O_RDWR, []string{"host-a"}, []string{"--carry-files"}},
		"identical": {os.O_RDONLY, []string{"host-a", "host-b"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, dir, report := limit(t, testenv.Timeout), "/srv/local/lease-"+name, filepath.Join(t.TempDir(), "report")
			for _, h := range tt.hosts {
				on(ctx, t, h, "sh", "-c", "mkdir $0 && printf content >$0/f", dir)
			}
			p := start(ctx, t, "host-a", "python3", "-c", leaseReporter, "$ASK", dir+"/f", report, fmt.Sprint(tt.mode))
			check := func() {
				on(ctx, t, p.Host, "sh", "-c", fmt.Sprint("kill -USR1 ", p.PID))
				awaitFile(ctx, t, report, p.Host+" 1 3 b'content'")
			}
			if r, err := bed.Move(ctx, p, "host-b", append(tt.flags, "--rehearse")...); err != nil || r.State != migrate.StateRehearsed {
				t.Fatalf("dry run: %v, %s, %s, %v, %s", err, r.State, r.Reason, r.Blockers, r.Stderr)
			}
			check()
			moved(ctx, t, p, "host-b", tt.flags...)
			check()
		})
	}
}

// tcpdump's ring wraps several times, and each host's packets are printed once.
func TestTcpdump(t *testing.T) {
	testenv.Long(t)
	need(t, "tcpdump")
	ctx, out := limit(t, 3*time.Minute), filepath.Join(t.TempDir(), "out")
	p := start(ctx, t, "host-a", "sh", "-c", `tcpdump -i lo -l -n udp port 9 >$1 2>$1.err & until grep -qs listening $1.err; do sleep 0.1; done; echo ready; wait`, "$ASK", out)
	const packets = 3
	length := 0
	capture := func() {
		for range packets {
			length++
			on(ctx, t, p.Host, "bash", "-c", fmt.Sprintf("printf %%%ds x >/dev/udp/127.0.0.1/9", length))
			awaitFile(ctx, t, out, fmt.Sprintf("length %d\n", length))
		}
	}
	capture()
	tour(ctx, t, p, capture)
	if text, err := os.ReadFile(out); err != nil || strings.Count(string(text), "\n") != length {
		t.Errorf("tcpdump printed, for %d packets: %s%v", length, text, err)
	}
}

// tunHolder attaches to a device and runs a command.
const tunHolder = `
import fcntl, os, signal, struct, subprocess, sys
f = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(f, 0x400454ca, struct.pack("16sH22x", sys.argv[2].encode(), 0x1001)) # TUNSETIFF: IFF_TUN | IFF_NO_PI
subprocess.run(sys.argv[3], shell=True, check=True)
print("ready", flush=True)
signal.pause()`

func TestTunDevices(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	holder := func(ctx context.Context, t *testing.T, device, setUp string) *testbed.Process {
		return start(ctx, t, "host-a", "python3", "-c", tunHolder, "$ASK", device, fmt.Sprintf("ip link set %s up && %s", device, setUp))
	}
	t.Run("conflicts", func(t *testing.T) {
		ctx := limit(t, testenv.Timeout)
		p := holder(ctx, t, "vpn0", "ip address add 198.19.0.1/24 dev vpn0")
		on(ctx, t, "host-b", "ip", "tuntap", "add", "vpn0", "mode", "tun")
		expectOneBlocker(ctx, t, p, "another interface is called vpn0")
		on(ctx, t, "host-b", "sh", "-c", "ip link delete vpn0 && ip address add 198.19.0.1/32 dev lo")
		expectOneBlocker(ctx, t, p, "address 198.19.0.1")
		on(ctx, t, "host-b", "ip", "address", "delete", "198.19.0.1/32", "dev", "lo")
		if r, err := bed.Move(ctx, p, "host-b", "--rehearse"); err != nil || r.State != migrate.StateRehearsed {
			t.Fatalf("dry run: %v, %s, %s", err, r.State, r.Stderr)
		}
		moved(ctx, t, p, "host-b") // so the dry run has left no device
		on(ctx, t, "host-a", "sh", "-c", "while test -e /sys/class/net/vpn0; do sleep 0.1; done")
	})
	t.Run("default route", func(t *testing.T) {
		ctx := limit(t, testenv.Timeout)
		p := holder(ctx, t, "vpn1", "ip route add 128.0.0.0/1 dev vpn1")
		expectOneBlocker(ctx, t, p, "redirect the destination's own traffic")
		moved(ctx, t, p, "host-b", "--allow-degraded")
		on(ctx, t, "host-b", "sh", "-c", "ip route show dev vpn1 | grep 128.0.0.0/1")
	})
	t.Run("persistent", func(t *testing.T) {
		ctx := limit(t, testenv.Timeout)
		on(ctx, t, "host-a", "ip", "tuntap", "add", "vpn2", "mode", "tun", "user", "7")
		p := holder(ctx, t, "vpn2", "ip address add 198.19.2.1/24 dev vpn2")
		moved(ctx, t, p, "host-b")
		moved(ctx, t, p, "host-a") // which attaches to the device that stayed there
		for _, h := range []string{"host-b", "host-a"} {
			on(ctx, t, h, "sh", "-c", "ip tuntap | grep 'vpn2: tun persist user 7' && ip address show vpn2 | grep 198.19.2.1/24 && ip link delete vpn2")
		}
	})
}
