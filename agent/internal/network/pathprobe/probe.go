package pathprobe

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
)

// Hosts are the two ends of a probe.
type Hosts struct {
	Self netip.AddrPort // this agent's page address; the tunnel uses the same port over UDP
	Peer netip.Addr     // the other agent's advertised address
	// Other reports an address that a third member advertises. The peer cannot claim it.
	Other func(netip.Addr) bool
}

// A Result is the outcome of a probe.
type Result struct {
	// Direct says why direct forwarding is not used; empty if it is.
	Direct string
	// Tunnel says why the tunnel does not work; empty if it works or is not needed.
	Tunnel string
	// Detour says that the tunnel was wanted for a detour. Tunnel then applies even if direct forwarding works.
	Detour bool
	// Firewalled says that the peer tracks connections.
	Firewalled bool
}

// Err returns nil if one of the paths works.
func (r Result) Err() error {
	if r.Direct == "" || r.Tunnel == "" {
		return nil
	}
	return fmt.Errorf("direct forwarding: %s; tunnel: %s", r.Direct, r.Tunnel)
}

// An offer is the first message of each side.
type offer struct {
	Port        uint16         `json:"port"`
	Addresses   []netip.Addr   `json:"addresses"`
	Nonce       nonce          `json:"nonce"` // which this side's probes carry
	Firewalled  bool           `json:"firewalled"`
	Flows       []hostnet.Flow `json:"flows,omitempty"` // which this side would forward
	WantsDetour bool           `json:"wants_detour,omitempty"`
	CanDetour   bool           `json:"can_detour,omitempty"`
}

// A step is every later message.
type step struct {
	Problem string           `json:"problem,omitempty"`
	MAC     net.HardwareAddr `json:"mac,omitempty"`
}

const maxInputBytes = 1 << 20

type session struct {
	Hosts
	in           *json.Decoder
	out          *json.Encoder
	err          error // the first failure of the connection
	ours, theirs offer
}

// Answer is the destination's side of a probe.
func Answer(conn io.ReadWriter, h Hosts) (Result, error) { return Ask(conn, h, nil, false) }

// Ask probes the paths for a sample of flows that this host would forward to the
// peer, and the tunnel in any case if a detour is wanted. An error means that the result is unknown.
func Ask(conn io.ReadWriter, h Hosts, flows []hostnet.Flow, detour bool) (Result, error) {
	s := &session{Hosts: h, in: json.NewDecoder(io.LimitReader(conn, maxInputBytes)), out: json.NewEncoder(conn)}
	s.ours = offer{Port: h.Self.Port(), Firewalled: conntrack.Active(), Flows: flows, WantsDetour: detour, CanDetour: true}
	_, _ = rand.Read(s.ours.Nonce[:]) // never fails
	s.ours.Addresses, s.err = hostnet.Reachable(h.Self.Addr())
	s.exchange(s.ours, &s.theirs)
	s.theirs.Addresses = slices.DeleteFunc(s.theirs.Addresses, func(a netip.Addr) bool { return !a.IsGlobalUnicast() || h.Other(a) })

	r := Result{Direct: s.probeDirect(), Firewalled: s.theirs.Firewalled, Detour: detour && s.theirs.CanDetour || s.theirs.WantsDetour}
	if (r.Direct != "" || r.Detour) && s.err == nil {
		r.Tunnel = s.probeTunnel(r.Direct != "")
	}
	if s.err != nil {
		return Result{}, fmt.Errorf("probing the path to %v: %w", h.Peer, s.err)
	}
	hostnet.RecordProbe(h.Peer, r.Err())
	return r, nil
}

func (s *session) exchange(ours, theirs any) {
	if s.err == nil {
		s.err = s.out.Encode(ours)
	}
	if s.err == nil {
		s.err = s.in.Decode(theirs)
	}
}

// agree waits until both sides have finished a step. It returns the problem of
// either side, and the peer's hardware address.
func (s *session) agree(problem error, mac net.HardwareAddr) step {
	ours, theirs := step{MAC: mac}, step{}
	if problem != nil {
		ours.Problem = problem.Error()
	}
	if s.exchange(ours, &theirs); s.err != nil {
		return step{Problem: s.err.Error()}
	}
	return step{Problem: cmp.Or(ours.Problem, theirs.Problem), MAC: theirs.MAC}
}

// rounds is how often probes are sent before a path counts as blocked.
const rounds = 3

// cross sends packets to the peer on a device and waits for the peer's. lost is the
// problem to report if they do not arrive.
func (s *session) cross(device string, packet []byte, lost error) string {
	t, err := openTap(device, packet, s.theirs.Nonce)
	defer t.close()
	ready := s.agree(err, t.mac)
	problem := ready.Problem
	for round := 0; ready.Problem == "" && round < rounds; round++ {
		if problem = s.agree(t.send(packet, ready.MAC), nil).Problem; problem != "" {
			continue
		}
		if lost != nil && t.receive() {
			lost = nil
		}
		if problem = s.agree(lost, nil).Problem; problem == "" {
			break
		}
	}
	return problem
}
