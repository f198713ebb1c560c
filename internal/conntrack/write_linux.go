package conntrack

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	ct "github.com/ti-mo/conntrack"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/nfnetlink"
)

// Replace creates entries in place of any that have the same tuples.
func Replace(entries []Entry) error { return create(entries, established(), true) }

// Supersede is Replace where an entry without a NAT binding may follow one that had a binding.
func Supersede(entries []Entry) error {
	s := established()
	s.afterNAT = true
	return create(entries, s, true)
}

// Add creates the entries that do not exist yet.
func Add(entries []Entry) error { return create(entries, established(), false) }

// AddClosed is Add for connections in TIME-WAIT.
func AddClosed(entries []Entry) error {
	return create(entries, state{tcp: nl.TCP_CONNTRACK_TIME_WAIT, tcpSeconds: sysctl("tcp_timeout_time_wait", 120)}, false)
}

// Loosen turns off the window checks of existing TCP entries. The host then still translates a
// segment that acknowledges data which another host has sent, instead of answering it with a reset.
func Loosen(entries []Entry) error {
	var r requests
	for i := range entries {
		if e := &entries[i]; !e.UDP {
			r.add(e, ipctnlMsgCtNew, 0, func(a *netlink.AttributeEncoder) {
				e.sent().encode(a, nl.CTA_TUPLE_ORIG, e.protocol())
				encodeTCP(a, func(a *netlink.AttributeEncoder) { encodeTCPFlags(a, ipCtTCPFlagBeLiberal) })
			})
		}
	}
	if _, err := r.send(); err != nil {
		return fmt.Errorf("updating conntrack entries: %w", err)
	}
	return nil
}

// Delete removes the entries of these sockets, where they exist.
func Delete(sockets []Entry) error { return DeleteInZone(sockets, 0) }

type state struct {
	zone                   uint16
	status                 uint32 // further bits
	tcp                    uint8
	tcpSeconds, udpSeconds uint32
	afterNAT               bool
}

func established() state {
	return state{tcp: nl.TCP_CONNTRACK_ESTABLISHED, tcpSeconds: sysctl("tcp_timeout_established", 432000), udpSeconds: sysctl("udp_timeout_stream", 120)}
}

func create(entries []Entry, s state, replace bool) error {
	r := requests{zone: s.zone}
	for i := range entries {
		e := &entries[i]
		if replace {
			r.byTuple(ipctnlMsgCtDelete, e, e.sent())
		}
		if replace && (e.Translated() || s.afterNAT) {
			r.byTuple(ipctnlMsgCtDelete, e, e.received())
		}
		r.create(e, s)
	}
	enabled := enableNAT(entries)
	_, sent := r.send()
	if err := errors.Join(enabled, sent); err != nil {
		return fmt.Errorf("creating conntrack entries: %w", err)
	}
	return nil
}

type requests struct {
	zone     uint16
	messages []nfnetlink.Message
	err      error
}

func (r *requests) add(e *Entry, operation, flags uint16, attributes func(*netlink.AttributeEncoder)) {
	data, err := nfnetlink.Encode(func(a *netlink.AttributeEncoder) {
		if attributes(a); r.zone != 0 {
			a.Uint16(nl.CTA_ZONE, r.zone)
		}
	})
	r.err = errors.Join(r.err, err)
	m := nfnetlink.Message{Type: unix.NFNL_SUBSYS_CTNETLINK<<8 | operation, Flags: flags, Family: unix.AF_INET, Attributes: data}
	if e.Local.Addr().Is6() {
		m.Family = unix.AF_INET6
	}
	r.messages = append(r.messages, m)
}

func (r *requests) byTuple(operation uint16, e *Entry, t tuple) {
	r.add(e, operation, 0, func(a *netlink.AttributeEncoder) { t.encode(a, nl.CTA_TUPLE_ORIG, e.protocol()) })
}

func (r *requests) create(e *Entry, s state) {
	r.add(e, ipctnlMsgCtNew, unix.NLM_F_CREATE|unix.NLM_F_EXCL, func(a *netlink.AttributeEncoder) {
		// The kernel derives the real reply tuple from the NAT attributes.
		original, reply := e.tuples()
		original.encode(a, nl.CTA_TUPLE_ORIG, e.protocol())
		original.reversed().encode(a, nl.CTA_TUPLE_REPLY, e.protocol())
		if e.Translated() {
			encodeNAT(a, ctaNatDst, reply.from)
			encodeNAT(a, ctaNatSrc, reply.to)
		}
		a.Uint32(nl.CTA_STATUS, uint32(ct.StatusConfirmed|ct.StatusSeenReply|ct.StatusAssured)|s.status)
		a.Uint32(nl.CTA_MARK, e.Mark)
		if e.UDP {
			a.Uint32(nl.CTA_TIMEOUT, s.udpSeconds)
			return
		}
		a.Uint32(nl.CTA_TIMEOUT, s.tcpSeconds)
		encodeTCP(a, func(a *netlink.AttributeEncoder) {
			a.Uint8(nl.CTA_PROTOINFO_TCP_STATE, s.tcp)
			encodeTCPFlags(a, ipCtTCPFlagSackPerm|ipCtTCPFlagBeLiberal)
		})
	})
}

func encodeTCP(a *netlink.AttributeEncoder, attributes func(*netlink.AttributeEncoder)) {
	nfnetlink.Nest(a, nl.CTA_PROTOINFO, func(a *netlink.AttributeEncoder) { nfnetlink.Nest(a, nl.CTA_PROTOINFO_TCP, attributes) })
}

// encodeTCPFlags sets flags in both directions.
func encodeTCPFlags(a *netlink.AttributeEncoder, flags byte) {
	a.Bytes(nl.CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, []byte{flags, flags}) // value and mask
	a.Bytes(nl.CTA_PROTOINFO_TCP_FLAGS_REPLY, []byte{flags, flags})
}

func (t tuple) encode(a *netlink.AttributeEncoder, kind uint16, protocol uint8) {
	var from, to uint16 = nl.CTA_IP_V4_SRC, nl.CTA_IP_V4_DST
	if t.from.Addr().Is6() {
		from, to = nl.CTA_IP_V6_SRC, nl.CTA_IP_V6_DST
	}
	nfnetlink.Nest(a, kind, func(a *netlink.AttributeEncoder) {
		nfnetlink.Nest(a, nl.CTA_TUPLE_IP, func(a *netlink.AttributeEncoder) {
			a.Bytes(from, t.from.Addr().AsSlice())
			a.Bytes(to, t.to.Addr().AsSlice())
		})
		nfnetlink.Nest(a, nl.CTA_TUPLE_PROTO, func(a *netlink.AttributeEncoder) {
			a.Uint8(nl.CTA_PROTO_NUM, protocol)
			a.Uint16(nl.CTA_PROTO_SRC_PORT, t.from.Port())
			a.Uint16(nl.CTA_PROTO_DST_PORT, t.to.Port())
		})
	})
}

func encodeNAT(a *netlink.AttributeEncoder, kind uint16, to netip.AddrPort) {
	address := uint16(ctaNatV4Minip)
	if to.Addr().Is6() {
		address = ctaNatV6Minip
	}
	nfnetlink.Nest(a, kind, func(a *netlink.AttributeEncoder) {
		a.Bytes(address, to.Addr().AsSlice())
		nfnetlink.Nest(a, ctaNatProto, func(a *netlink.AttributeEncoder) { a.Uint16(ctaProtonatPort, to.Port()) })
	})
}

// send goes on after a failure, and returns the first.
func (r *requests) send() (answers []nfnetlink.Message, first error) {
	if r.err != nil || len(r.messages) == 0 {
		return nil, r.err
	}
	socket, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	defer socket.Close()
	const perCall = 32 // an answer to each must fit into the socket's buffer
	for some := range slices.Chunk(r.messages, perCall) {
		got, err := socket.Do(some, unix.ENOENT, unix.EEXIST)
		answers, first = append(answers, got...), cmp.Or(first, err)
	}
	return answers, first
}
