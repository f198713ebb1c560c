package pathprobe

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
)

var (
	probingMu sync.Mutex
	probing   = make(map[netip.Addr]*peerProbes)
)

// peerProbes are the running probes of one peer.
type peerProbes struct {
	count int
	keep  bool // one has succeeded, now or earlier
}

// addPeer adds a peer to the tunnel. Once the last probe has called done, a new peer stays only if a probe has succeeded.
func addPeer(self netip.AddrPort, peer netip.Addr) (done func(works bool), err error) {
	probingMu.Lock()
	defer probingMu.Unlock()
	if probing[peer] == nil {
		known, err := tunnel.Peers()
		probing[peer] = &peerProbes{keep: err != nil || slices.Contains(known, peer)}
	}
	p := probing[peer]
	p.count++
	return func(works bool) {
		probingMu.Lock()
		defer probingMu.Unlock()
		if p.count, p.keep = p.count-1, p.keep || works; p.count > 0 {
			return
		}
		if delete(probing, peer); !p.keep {
			_ = tunnel.RemovePeer(peer) // it carries nothing
		}
	}, tunnel.AddPeer(self, peer)
}

// probeTunnel returns why the tunnel does not work, or "". If selects is set, it becomes the path of forwarded connections.
func (s *session) probeTunnel(selects bool) (problem string) {
	if s.ours.Port != s.theirs.Port {
		return fmt.Sprintf("the agents need the same page_port, and have %d and %d", s.ours.Port, s.theirs.Port)
	}
	route, link, err := routeTo(s.Peer)
	if err == nil {
		var done func(bool)
		done, err = addPeer(s.Self, s.Peer)
		defer func() { done(problem == "") }()
	}
	if problem := s.agree(cmp.Or(err, s.canSendReplies()), nil).Problem; problem != "" {
		return problem
	}
	mtu := cmp.Or(route.MTU, link.MTU)
	for _, probe := range []struct {
		size int
		lost error
	}{
		{0, fmt.Errorf("UDP port %d on %v is not reachable from %v", s.Self.Port(), s.Self.Addr(), s.Peer)},
		{mtu, fmt.Errorf("full-size packets from %v do not reach %v: the network drops IP fragments or has a smaller MTU than the hosts", s.Peer, s.Self.Addr())},
	} {
		s.ours.Nonce[0]++ // a late copy of an earlier probe must not count
		s.theirs.Nonce[0]++
		if problem := s.cross(tunnel.Device, probePacket(s.Self.Addr(), s.Peer, s.ours.Nonce, probe.size), probe.lost); problem != "" {
			return problem
		}
	}
	if !selects {
		return ""
	}
	return s.agree(hostnet.UseTunnel(s.Peer, s.theirs.Addresses, mtu-tunnel.Overhead), nil).Problem
}

// canSendReplies checks that the host's firewall lets replies from the tunnel out.
// They are untracked, so a rule for established connections does not match them.
func (s *session) canSendReplies() error {
	tried := make(map[netip.AddrPort]bool)
	for _, f := range s.ours.Flows {
		if tried[f.Local] || !slices.Contains(s.ours.Addresses, f.Local.Addr()) {
			continue
		}
		tried[f.Local] = true
		if errors.Is(sendUntracked(f.Remote.Addr(), inertSegment(f.Local, f.Remote)), unix.EPERM) {
			return fmt.Errorf(`the firewall of %v drops relayed replies: its output chain must accept "ct state untracked"`, s.Self.Addr())
		}
	}
	return nil
}
