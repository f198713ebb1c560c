package image

import (
	"fmt"
	"slices"
)

const (
	maxPassed     = 253 // SCM_MAX_FD (include/net/scm.h)
	maxSocketName = 108 // UNIX_PATH_MAX (include/uapi/linux/un.h)

	sockStream, sockDatagram, sockPackets = 1, 2, 5 // SOCK_STREAM, SOCK_DGRAM, SOCK_SEQPACKET
)

// validateSockets wants unix sockets that are connected as real ones can be.
func (m *Image) validateSockets() error {
	for i, s := range m.Sockets {
		if s.Type != sockStream && s.Type != sockDatagram && s.Type != sockPackets {
			return invalid("socket %d has the unknown type %d", i, s.Type)
		}
		if s.Peer < None || s.Peer >= len(m.Sockets) || s.Peer != None && (m.Sockets[s.Peer].Listens || m.Sockets[s.Peer].Client != nil) {
			return invalid("socket %d: peer %d of %d is out of range or not connected", i, s.Peer, len(m.Sockets))
		}
		// Both are made at once, and what is known of one is taken for the other.
		if s.Peer != None && (s.Peer == i || m.Sockets[s.Peer].Peer != i || m.Sockets[s.Peer].Type != s.Type) {
			return invalid("socket %d has peer %d, which has a different peer or type", i, s.Peer)
		}
		if s.To < None || s.To >= len(m.Sockets) || s.Backlog < 0 || s.Listens && (s.Ended || s.Peer != None) {
			return invalid("socket %d has an invalid destination (%d of %d) or listening state", i, s.To, len(m.Sockets))
		}
		if len(s.Name) > maxSocketName || len(s.ToName) > maxSocketName {
			return invalid("socket %d: its name (%d bytes) or destination name (%d bytes) is too long", i, len(s.Name), len(s.ToName))
		}
		for _, q := range s.Queue {
			if len(q.Passed) > maxPassed || slices.ContainsFunc(q.Passed, func(f Index) bool { return f < 0 || f >= len(m.Files) }) {
				return invalid("socket %d has a message with invalid in-flight descriptors (%d descriptors, %d files)", i, len(q.Passed), len(m.Files))
			}
		}
		if len(s.Clients) > 0 && (!s.Listens || slices.ContainsFunc(s.Clients, func(c Index) bool { return !m.canWait(c, s.Type) })) {
			return invalid("socket %d has an invalid accept queue", i)
		}
		if s.ClosedClients < 0 || s.ClosedClients > 0 && !s.Listens || s.ToSelf && (s.Type != sockDatagram || len(s.Name) == 0) {
			return invalid("socket %d has closed clients or is connected to itself, which its type or state does not allow", i)
		}
		connected := s.Ended || s.Peer != None
		if p := s.Sibling; p != nil {
			if connected || s.Reset || s.Listens || s.Client != nil || s.ToSelf || s.To != None || len(s.ToName) > 0 || p.Creates && s.Type == sockDatagram || !m.Workload.Container() {
				return invalid("socket %d has a peer in another container, which its state does not allow", i)
			}
			connected = p.Creates
		}
		if s.Accepted && (!connected || len(s.Name) == 0 || s.Name[0] != 0 || s.Peer != None && m.Sockets[s.Peer].Accepted) {
			return invalid("socket %d is marked as accepted, which is inconsistent with its name or peer", i)
		}
		if s.File != nil {
			if err := validatePath(s.File.Path); err != nil {
				return fmt.Errorf("socket %d: %w", i, err)
			}
		}
	}
	return m.validateClients()
}

// canWait reports a socket that can be the client of a listener of that type.
func (m *Image) canWait(i Index, listener int) bool {
	if i < 0 || i >= len(m.Sockets) {
		return false
	}
	s := &m.Sockets[i]
	return s.Client != nil && s.Type == listener && s.Type != sockDatagram && !s.Listens && !s.Ended && s.Peer == None
}

// validateClients wants each to wait in one listener: what it has sent ahead is sent to whatever it is connected to.
func (m *Image) validateClients() error {
	waits := make([]int, len(m.Sockets))
	for i := range m.Sockets {
		for _, c := range m.Sockets[i].Clients {
			waits[c]++
		}
	}
	for i, n := range waits {
		if m.Sockets[i].Client != nil && n != 1 {
			return invalid("socket %d is in %d accept queues, expected 1", i, n)
		}
	}
	return nil
}
