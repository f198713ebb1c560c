package orphan

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/cilium/ebpf/btf"

	"github.com/pagurus-project/pagurus/internal/kmem"
)

// A queueLayout is where what lies of what a socket of TCP has to send (include/linux/skbuff.h):
//
//	tcp_rtx_queue   a tree of packets that were sent, by their sequence numbers
//	sk_write_queue  a list of those that were not
type queueLayout struct {
	state, sent     kmem.Field // of struct sock
	unsent, waiting kmem.Field // the first packet of the list, and how many there are

	packetBytes            int // struct sk_buff
	node                   int // in struct sk_buff, where the tree leads to
	next, right, left      kmem.Field
	length, paged          kmem.Field
	head, data, end        kmem.Field
	seq                    kmem.Field
	sharedBytes            int // struct skb_shared_info
	count, more, fragments kmem.Field
	fragmentBytes          int
	page, size, offset     kmem.Field // of a fragment
}

func queueLayoutOf(types *btf.Spec) (*queueLayout, error) {
	l := &queueLayout{}
	structs := make(map[string]*btf.Struct)
	for _, name := range []string{"sock", "sk_buff", "sk_buff_head", "rb_node", "tcp_skb_cb", "skb_shared_info"} {
		var s *btf.Struct
		if err := types.TypeByName(name, &s); err != nil {
			return nil, fmt.Errorf("looking up struct %s: %w", name, err)
		}
		structs[name] = s
	}
	var lacking error
	find := func(name, member string) kmem.Field {
		f, ok := kmem.Find(structs[name], member)
		if !ok && lacking == nil {
			lacking = fmt.Errorf("struct %s has no %s: %w", name, member, errors.ErrUnsupported)
		}
		return f
	}
	l.state, l.sent = find("sock", "__sk_common.skc_state"), find("sock", "tcp_rtx_queue")
	list := find("sock", "sk_write_queue").Offset()
	l.unsent, l.waiting = find("sk_buff_head", "next").Within(list), find("sk_buff_head", "qlen").Within(list)
	l.packetBytes, l.next = int(structs["sk_buff"].Size), find("sk_buff", "next")
	l.node = find("sk_buff", "rbnode").Offset()
	l.right, l.left = find("rb_node", "rb_right").Within(l.node), find("rb_node", "rb_left").Within(l.node)
	l.length, l.paged = find("sk_buff", "len"), find("sk_buff", "data_len")
	l.head, l.data, l.end = find("sk_buff", "head"), find("sk_buff", "data"), find("sk_buff", "end")
	l.seq = find("tcp_skb_cb", "seq").Within(find("sk_buff", "cb").Offset())
	l.sharedBytes = int(structs["skb_shared_info"].Size)
	l.count, l.more, l.fragments = find("skb_shared_info", "nr_frags"), find("skb_shared_info", "frag_list"), find("skb_shared_info", "frags")
	if lacking != nil {
		return nil, lacking
	}
	for _, m := range structs["skb_shared_info"].Members {
		array, ok := btf.UnderlyingType(m.Type).(*btf.Array)
		if m.Name != "frags" || !ok {
			continue
		}
		fragment, ok := btf.UnderlyingType(array.Type).(*btf.Struct) // struct skb_frag, or bio_vec in older kernels
		if !ok || len(fragment.Members) != 3 {
			break
		}
		l.fragmentBytes = int(fragment.Size)
		for i, to := range []*kmem.Field{&l.page, &l.size, &l.offset} {
			if *to, ok = kmem.Find(fragment, fragment.Members[i].Name); !ok {
				return nil, fmt.Errorf("unknown packet fragment layout in this kernel: %w", errors.ErrUnsupported)
			}
		}
		return l, nil
	}
	return nil, fmt.Errorf("unknown packet fragment layout in this kernel: %w", errors.ErrUnsupported)
}

var errChanged = errors.New("the connection changed while it was being read")

// mostPackets can be in a queue: the kernel allows no more than a GiB of memory, which it counts.
const mostPackets = 1 << 20

// A packet is where its content lies.
type packet struct {
	from            int // its place in what is read
	length, paged   int // bytes, and how many of them lie in fragments
	head, data, end uint64
}

// packets are those of a socket, in order. What is read begins with a sequence number.
func (r *Reader) packets(sock []byte, from uint32) ([]packet, error) {
	l := r.queues
	var all []packet
	raw := make([]byte, l.packetBytes)
	read := func(at uint64) error {
		if len(all) == mostPackets {
			return errChanged
		}
		if err := r.memory.Read(at, raw); err != nil {
			return err
		}
		all = append(all, packet{
			int(int32(uint32(l.seq.Number(raw)) - from)), int(l.length.Number(raw)), int(l.paged.Number(raw)),
			l.head.Number(raw), l.data.Number(raw), l.end.Number(raw),
		})
		return nil
	}
	for stack := []uint64{l.sent.Number(sock)}; len(stack) > 0; {
		at := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		if at == 0 {
			continue
		}
		if err := read(at - uint64(l.node)); err != nil {
			return nil, err
		}
		stack = append(stack, l.left.Number(raw), l.right.Number(raw))
	}
	at := l.unsent.Number(sock)
	for range l.waiting.Number(sock) {
		if err := read(at); err != nil {
			return nil, err
		}
		at = l.next.Number(raw)
	}
	slices.SortFunc(all, func(a, b packet) int { return cmp.Compare(a.from, b.from) })
	return all, nil
}

// contents reads those of packets, which are so many bytes together.
func (r *Reader) contents(packets []packet, bytes int) ([]byte, error) {
	all := make([]byte, 0, bytes)
	for i := range packets {
		p := &packets[i]
		// Of the first a part may be acknowledged.
		skip := len(all) - p.from
		if skip < 0 || skip > p.length || len(all)+p.length-skip > bytes {
			return nil, errChanged
		}
		content, err := r.content(p)
		if err != nil {
			return nil, err
		}
		all = append(all, content[skip:]...)
	}
	if len(all) != bytes {
		return nil, errChanged
	}
	return all, nil
}

// content reads that of one packet: what lies with it, then its fragments.
func (r *Reader) content(p *packet) ([]byte, error) {
	l := r.queues
	if p.paged > p.length {
		return nil, errChanged
	}
	all := make([]byte, p.length)
	if err := r.memory.Read(p.data, all[:p.length-p.paged]); err != nil || p.paged == 0 {
		return all, err
	}
	shared := make([]byte, l.sharedBytes)
	if err := r.memory.Read(p.head+p.end, shared); err != nil {
		return nil, err
	}
	rest := all[p.length-p.paged:]
	for i := range int(l.count.Number(shared)) {
		at := l.fragments.Offset() + i*l.fragmentBytes
		if at+l.fragmentBytes > len(shared) {
			return nil, errChanged
		}
		f := shared[at:]
		n := min(int(l.size.Number(f)), len(rest))
		if err := r.memory.Read(r.pages.Address(l.page.Number(f))+l.offset.Number(f), rest[:n]); err != nil {
			return nil, err
		}
		rest = rest[n:]
	}
	if len(rest) > 0 || l.more.Number(shared) != 0 {
		return nil, errChanged
	}
	return all, nil
}
