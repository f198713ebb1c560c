package udp

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf/btf"

	"github.com/pagurus-project/pagurus/internal/kmem"
)

// A queueLayout is where what lies in a UDP socket that holds a datagram back, and in the packets
// of its write queue.
type queueLayout struct {
	socketBytes             int // struct udp_sock
	queue, pending, length  kmem.Field
	mark, segment, time     kmem.Field
	from4, to4, port4       kmem.Field
	hops4, class4, options4 kmem.Field
	from6, to6, port6       kmem.Field
	device6, more           kmem.Field

	moreBytes               int // struct ipv6_pinfo; 0: these are in the socket itself
	hops6, class6, options6 kmem.Field

	packetBytes                int // struct sk_buff
	next, memory, len, dataLen kmem.Field
	head, data, end, transport kmem.Field

	sharedBytes      int // struct skb_shared_info
	count, fragments kmem.Field

	fragmentBytes             int // skb_frag_t
	page, pageOffset, pageLen kmem.Field
}

func queueLayoutOf(types *btf.Spec) (l queueLayout, err error) {
	fields := func(name string, wanted map[string]*kmem.Field) int {
		var s *btf.Struct
		if err = errors.Join(err, types.TypeByName(name, &s)); err != nil {
			return 0
		}
		for path, to := range wanted {
			var ok bool
			if *to, ok = kmem.Find(s, path); !ok {
				err = errors.Join(err, fmt.Errorf("struct %s has no %s: %w", name, path, errors.ErrUnsupported))
			}
		}
		return int(s.Size)
	}
	const cork, flow4, flow6 = "inet.cork.base.", "inet.cork.fl.u.ip4.", "inet.cork.fl.u.ip6."
	l.socketBytes = fields("udp_sock", map[string]*kmem.Field{
		"inet.sk.sk_write_queue.next": &l.queue, "pending": &l.pending, "len": &l.length,
		cork + "mark": &l.mark, cork + "gso_size": &l.segment, cork + "transmit_time": &l.time,
		flow4 + "saddr": &l.from4, flow4 + "daddr": &l.to4, flow4 + "uli.ports.dport": &l.port4,
		cork + "ttl": &l.hops4, cork + "tos": &l.class4, cork + "opt": &l.options4,
		flow6 + "saddr": &l.from6, flow6 + "daddr": &l.to6, flow6 + "uli.ports.dport": &l.port6,
		flow6 + "__fl_common.flowic_oif": &l.device6, "inet.pinet6": &l.more,
	})
	cork6 := func(at string) map[string]*kmem.Field {
		return map[string]*kmem.Field{at + "hop_limit": &l.hops6, at + "tclass": &l.class6, at + "opt": &l.options6}
	}
	if kmem.Has(types, "inet_cork_full", "base6") {
		fields("udp_sock", cork6("inet.cork.base6."))
	} else { // as of Linux 6.18
		l.moreBytes = fields("ipv6_pinfo", cork6("cork."))
	}
	l.packetBytes = fields("sk_buff", map[string]*kmem.Field{
		"next": &l.next, "truesize": &l.memory, "head": &l.head, "data": &l.data, "end": &l.end,
		"transport_header": &l.transport, "len": &l.len, "data_len": &l.dataLen,
	})
	l.sharedBytes = fields("skb_shared_info", map[string]*kmem.Field{"nr_frags": &l.count, "frags": &l.fragments})
	fragment, page, prefix := "skb_frag", "netmem", ""
	if _, failed := types.AnyTypeByName(fragment); failed != nil { // before Linux 6.9
		fragment, page, prefix = "bio_vec", "bv_page", "bv_"
	}
	l.fragmentBytes = fields(fragment, map[string]*kmem.Field{page: &l.page, prefix + "offset": &l.pageOffset, prefix + "len": &l.pageLen})
	return l, err
}
