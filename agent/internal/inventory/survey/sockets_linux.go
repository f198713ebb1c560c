package survey

import (
	"fmt"
	"net/netip"

	"github.com/pagurus-project/pagurus/internal/diag"
)

// A socket is a TCP or UDP socket of the host's network namespace.
type socket struct {
	Port
	inode     uint32 // 0 if no process has it: it is closing, or not accepted yet
	remote    netip.AddrPort
	listening bool
	v6only    bool
}

func hostSockets() (all []socket, err error) {
	listed, err := diag.ListInet()
	for _, s := range listed {
		all = append(all, socket{Port{s.Local, s.UDP}, s.Inode, s.Remote, s.Listening, s.V6Only})
	}
	return all, err
}

// Listeners returns the ports that a process listens on.
func Listeners(pid int) (ports []Port, err error) {
	all, err := hostSockets()
	if err != nil {
		return nil, err
	}
	byLink := make(map[string]socket)
	for _, s := range all {
		if s.listening {
			byLink[fmt.Sprintf("socket:[%d]", s.inode)] = s
		}
	}
	held, err := socketsOf(pid, byLink)
	for _, s := range held {
		ports = append(ports, s.Port)
	}
	return ports, err
}
