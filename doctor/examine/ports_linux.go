package examine

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/doctor"
)

// ports checks that a program has its ports, or that nobody has. pid is its process; 0: it does not run.
func ports(program string, all []doctor.Port) (checks []doctor.Check, pid int) {
	if len(all) == 0 || !all[0].Address.IsValid() {
		return nil, 0 // which the program has complained of
	}
	address := all[0].Address.Addr()
	l, err := net.Listen("tcp", netip.AddrPortFrom(address, 0).String())
	if err != nil {
		return []doctor.Check{doctor.Ports.Fail(`set advertise to an address of this host ("ip address")`, "%s cannot listen on %s: %v", program, address, err)}, 0
	}
	_ = l.Close() // nothing was written
	var numbers []uint16
	for _, p := range all {
		if p.Address.Port() == 0 {
			continue
		}
		numbers = append(numbers, p.Address.Port())
		for _, inode := range socketsAt(p) {
			if holder, name := holderOf(inode); name == program {
				pid = holder
			} else {
				checks = append(checks, doctor.Ports.Fail(fmt.Sprintf(`stop that process (see "ss -lntup"), or change %s`, p.Setting),
					"%s needs %s, which is in use by %s", program, p.Address, describe(holder, name)))
				break
			}
		}
	}
	switch {
	case len(checks) > 0:
		return checks, pid
	case pid == 0:
		return []doctor.Check{doctor.Ports.Warn("systemctl enable --now "+program, "%s is not running; its ports on %s are free: %v", program, address, numbers)}, 0
	}
	return []doctor.Check{doctor.Ports.Pass("%s (%d) is listening on %s: %v", program, pid, address, numbers)}, pid
}

func describe(pid int, name string) string {
	if pid == 0 {
		return "an unidentified process"
	}
	return fmt.Sprintf("process %d (%s)", pid, name)
}

// socketsAt are the inodes of the sockets that keep others from having a port.
func socketsAt(p doctor.Port) (inodes []uint64) {
	// A table that cannot be read is of a protocol that the kernel does not have.
	proc, _ := procfs.NewDefaultFS()
	tcp, _ := proc.NetTCP()   //nolint:staticcheck // netlink is faster, and needs a module that a host may lack
	tcp6, _ := proc.NetTCP6() //nolint:staticcheck // likewise
	var sockets procfs.NetIPSocket
	for _, s := range append(tcp, tcp6...) {
		if s.St == unix.BPF_TCP_LISTEN {
			sockets = append(sockets, s)
		}
	}
	if p.UDP {
		udp, _ := proc.NetUDP()
		udp6, _ := proc.NetUDP6()
		sockets = append(append(sockets, udp...), udp6...)
	}
	for _, s := range sockets {
		if s.LocalPort == uint64(p.Address.Port()) && (s.LocalAddr.IsUnspecified() || s.LocalAddr.Equal(p.Address.Addr().AsSlice())) {
			inodes = append(inodes, s.Inode)
		}
	}
	return inodes
}

// holderOf is a process that has a socket, and its program; 0 if none is found.
func holderOf(inode uint64) (pid int, program string) {
	all, _ := procfs.AllProcs() // what cannot be seen, or ends meanwhile, is not found
	for _, p := range all {
		if open, _ := p.FileDescriptorTargets(); slices.Contains(open, fmt.Sprintf("socket:[%d]", inode)) {
			path, _ := p.Executable()
			return p.PID, filepath.Base(strings.TrimSuffix(path, " (deleted)")) // as after an upgrade
		}
	}
	return 0, ""
}

// dialPatience is for a host of the same network.
const dialPatience = 5 * time.Second

// seeds checks that the gossip of others can be reached, by TCP.
func seeds(ctx context.Context, join []string) []doctor.Check {
	errs := make([]error, len(join))
	var all sync.WaitGroup
	for i, address := range join {
		all.Go(func() {
			conn, err := (&net.Dialer{Timeout: dialPatience}).DialContext(ctx, "tcp", address)
			if errs[i] = err; err == nil {
				_ = conn.Close() // nothing was written
			}
		})
	}
	all.Wait()
	var checks []doctor.Check
	for i, err := range errs {
		if err != nil {
			checks = append(checks, doctor.Ports.Warn("start that coordinator, allow TCP and UDP traffic to it, or correct the join setting", "cannot reach gossip at %s: %v", join[i], err))
		}
	}
	if len(checks) == 0 && len(join) > 0 {
		return []doctor.Check{doctor.Ports.Pass("gossip is reachable at %s", strings.Join(join, ", "))}
	}
	return checks
}
