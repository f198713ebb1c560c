package inet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
)

// A HiddenField is a part of a socket in the kernel's memory that is zero unless a program has set
// what getsockopt(2) does not tell.
type HiddenField struct {
	Struct, Member string

	read func(h hidden) ([]Option, error) // those that give another socket the same
}

// hidden is one that is set.
type hidden struct {
	kmem.Struct
	member    string
	ipv6, tcp bool
}

// HiddenFields are all of them, in the order of setting. No kernel has each.
var HiddenFields = []HiddenField{
	{"sock", "sk_busy_poll_budget", number(unix.SOL_SOCKET, unix.SO_BUSY_POLL_BUDGET)},
	{"sock", "sk_reuseport_cb", readSteering},
	{"sock", "sk_policy", readPolicies},
	{"sock", "sk_err", readError},
	{"sock", "sk_tskey", readStampBase},
	{"sock", "sk_zckey", unmovable("a nonzero zero-copy send counter (MSG_ZEROCOPY)")},
	{"inet_sock", "ipv6_fl_list", readLeases},
	{"ipv6_pinfo", "ipv6_fl_list", readLeases}, // on older kernels
	{"ipv6_pinfo", "flow_label", number(unix.SOL_IPV6, flowLabel)},
	{"ipv6_pinfo", "frag_size", number(unix.SOL_IPV6, unix.IPV6_MTU)},
	{"ipv6_pinfo", "sticky_pktinfo", readPacketInfo},
	{"ipv6_pinfo", "ipv6_ac_list", readAnycast},
	{"tcp_sock", "rx_opt.user_mss", number(unix.SOL_TCP, unix.TCP_MAXSEG)}, // connections tell another size
	{"tcp_sock", "md5sig_info", readKeys},
	{"tcp_sock", "ao_info", unmovable("authentication keys (TCP-AO)")},
}

// behindHidden is what else is read.
var behindHidden = map[string][]string{
	"sock":             {"__sk_common.skc_state", "__sk_common.skc_num", "sk_tsflags", "sk_userlocks", "sk_socket", "sk_shutdown"},
	"socket":           {"state"},
	"inet_sock":        {"pinet6", "inet_sport", "mc_index", "uc_index"},
	"tcp_sock":         {"bytes_acked"},
	"sock_reuseport":   {"prog", "num_socks", "socks"},
	"bpf_prog":         {"orig_prog"},
	"sock_fprog_kern":  {"len", "filter"},
	"xfrm_policy":      {"selector", "lft", "priority", "action", "flags", "family", "xfrm_nr", "security"},
	"ipv6_fl_socklist": {"next", "fl"},
	"ip6_flowlabel":    {"label", "dst", "share", "opt"},
	"ipv6_ac_socklist": {"acl_next", "acl_addr", "acl_ifindex"},
	"tcp_md5sig_info":  {"head.first"},
	"tcp_md5sig_key":   {"node.next", "family", "addr", "prefixlen", "flags", "l3index", "keylen", "key"},
}

// A HiddenReader reads options that the kernel takes and never tells again, from its memory. It may
// be used from any goroutine.
type HiddenReader struct{ structs *kmem.Structs }

// NewHiddenReader loads what it takes. The caller needs CAP_BPF and CAP_PERFMON.
func NewHiddenReader() (*HiddenReader, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	wanted := maps.Clone(behindHidden)
	for _, f := range HiddenFields {
		wanted[f.Struct] = append(slices.Clip(wanted[f.Struct]), f.Member)
	}
	structs, err := kmem.NewStructs(types, wanted)
	if err != nil {
		return nil, err
	}
	return &HiddenReader{structs}, nil
}

// Close unloads it. It may be nil.
func (r *HiddenReader) Close() error {
	if r == nil {
		return nil
	}
	return r.structs.Close()
}

// Read reads those that were set of a socket of any family, by any descriptor of it. They belong before its other options.
// What cannot be set again is ErrUnsupported. Without a reader nothing is known.
func (r *HiddenReader) Read(fd int) (all []Option, err error) {
	if r == nil {
		return nil, nil
	}
	at, err := r.structs.Socket(fd)
	if err != nil {
		return nil, err
	}
	is := func(option, wanted int) bool {
		value, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, option)
		return err == nil && value == wanted
	}
	sock := r.structs.Struct("sock", at)
	parts := map[string]kmem.Struct{"sock": sock}
	h := hidden{ipv6: is(unix.SO_DOMAIN, unix.AF_INET6)}
	if h.ipv6 || is(unix.SO_DOMAIN, unix.AF_INET) {
		parts["inet_sock"] = sock.Other("inet_sock", at)
		h.tcp = is(unix.SO_TYPE, unix.SOCK_STREAM) && is(unix.SO_PROTOCOL, unix.IPPROTO_TCP)
	}
	if h.tcp {
		parts["tcp_sock"] = sock.Other("tcp_sock", at)
	}
	if h.ipv6 {
		parts["ipv6_pinfo"] = parts["inet_sock"].Follow("pinet6", "ipv6_pinfo")
		all = readReflection(fd)
	}
	for _, f := range HiddenFields {
		part, ok := parts[f.Struct]
		if !ok || !part.IsSet(f.Member) {
			continue
		}
		h.Struct, h.member = part, f.Member
		some, err := f.read(h)
		if errors.Is(sock.Err(), errors.ErrUnsupported) {
			return nil, fmt.Errorf("a socket with %s (%w) %w", f.Member, sock.Err(), ErrUnsupported)
		}
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	if _, ok := parts["inet_sock"]; h.tcp || ok && is(unix.SO_TYPE, unix.SOCK_DGRAM) && is(unix.SO_PROTOCOL, unix.IPPROTO_UDP) {
		all = append(all, readHistory(sock, h.tcp)...)
	}
	return all, sock.Err()
}

// number reads a field that is the value of an option.
func number(level, name int) func(hidden) ([]Option, error) {
	return func(h hidden) ([]Option, error) {
		return []Option{{Level: level, Name: name, Value: binary.NativeEndian.AppendUint32(nil, uint32(h.Number(h.member)))}}, nil
	}
}

func unmovable(what string) func(hidden) ([]Option, error) {
	return func(hidden) ([]Option, error) { return nil, refusal(what) }
}

func refusal(what string) error { return fmt.Errorf("a socket with %s %w", what, ErrUnsupported) }

// readStampBase reads from where the times at which packets were sent are numbered (SOF_TIMESTAMPING_OPT_ID,
// Documentation/networking/timestamping.rst).
func readStampBase(h hidden) ([]Option, error) {
	switch {
	case h.Number("sk_tsflags")&unix.SOF_TIMESTAMPING_OPT_ID == 0: // it begins anew when that is set
		return nil, nil
	case h.tcp:
		return number(unix.SOL_SOCKET, StampBase)(h)
	}
	return nil, refusal("a nonzero timestamp counter (SOF_TIMESTAMPING_OPT_ID)")
}

// readError reads what a connection has ended with.
func readError(h hidden) ([]Option, error) {
	if !h.tcp {
		return nil, nil
	}
	return number(unix.SOL_SOCKET, unix.SO_ERROR)(h)
}

func readPacketInfo(h hidden) ([]Option, error) {
	return addNamed(nil, unix.SOL_IPV6, unix.IPV6_PKTINFO, h.Bytes(h.member))
}

func readAnycast(h hidden) (all []Option, err error) {
	for a := range h.List(h.member, "ipv6_ac_socklist", "acl_next") {
		if all, err = addNamed(all, unix.SOL_IPV6, unix.IPV6_JOIN_ANYCAST, slices.Concat(a.Bytes("acl_addr"), a.Bytes("acl_ifindex"))); err != nil {
			return nil, err
		}
	}
	slices.Reverse(all) // the newest was first
	return all, nil
}

// setHidden sets one.
func setHidden(fd int, o *Option) error {
	switch {
	case o.is(unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF):
		return setSteering(fd, o.Value)
	case o.is(unix.SOL_IPV6, ipv6FlowLabelManager):
		return manageFlowLabel(fd, o.Value)
	}
	value, err := numbered(o)
	if err != nil {
		return err
	}
	return Set(fd, o.Level, o.Name, value)
}

// withDevice are options whose values are structs of so many bytes with the number of a device in them, which is another
// one on another host. In an Option it is cut out, and the name is at the end.
var withDevice = map[[2]int]struct{ bytes, at int }{
	{unix.SOL_IPV6, unix.IPV6_PKTINFO}:      {unix.SizeofInet6Pktinfo, 16},
	{unix.SOL_IPV6, unix.IPV6_JOIN_ANYCAST}: {unix.SizeofIPv6Mreq, 16},
	{unix.SOL_TCP, unix.TCP_MD5SIG_EXT}:     {keyBytes, keyDevice},
	{unix.SOL_IP, unix.IP_XFRM_POLICY}:      {policyBytes, policyDevice},
	{unix.SOL_IPV6, unix.IPV6_XFRM_POLICY}:  {policyBytes, policyDevice},
}

const deviceBytes = 4 // of such a number

// addNamed adds one of them to a list, by its value as the kernel has it.
func addNamed(all []Option, level, name int, value []byte) ([]Option, error) {
	place := withDevice[[2]int{level, name}]
	if len(value) != place.bytes {
		return nil, fmt.Errorf("option %d at level %d has an unexpected length of %d bytes", name, level, len(value))
	}
	device, err := deviceName(binary.NativeEndian.Uint32(value[place.at:]))
	return append(all, Option{Level: level, Name: name, Value: slices.Concat(value[:place.at], value[place.at+deviceBytes:], []byte(device))}), err
}

// numbered is the value of any option as the kernel takes it.
func numbered(o *Option) ([]byte, error) {
	place, ok := withDevice[[2]int{o.Level, o.Name}]
	if !ok {
		return o.Value, nil
	}
	end := place.bytes - deviceBytes
	if len(o.Value) < end {
		return nil, fmt.Errorf("the value is too short (%d bytes)", len(o.Value))
	}
	index := 0
	if name := string(o.Value[end:]); name != "" {
		device, err := net.InterfaceByName(name)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		index = device.Index
	}
	return slices.Concat(o.Value[:place.at], binary.NativeEndian.AppendUint32(nil, uint32(index)), o.Value[place.at:end]), nil
}
