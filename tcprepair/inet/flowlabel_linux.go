package inet

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
)

// Where the parts of a struct in6_flowlabel_req are, and their values (include/uapi/linux/in6.h,
// net/ipv6/ip6_flowlabel.c). The destination is first.
const (
	leaseLabel = 16
	leaseShare = 21
	leaseFlags = 22
	leaseBytes = 32

	shareNone      = 0
	shareExclusive = 1
	shareAny       = 255

	flagCreate  = 1
	flagReflect = 4
)

// reflection asks for answers with the flow label of what was received.
var reflection = []byte{leaseFlags: flagReflect, leaseBytes - 1: 0}

func reflects(fd int) bool {
	answer, err := Ask(fd, unix.SOL_IPV6, ipv6FlowLabelManager, make([]byte, leaseBytes))
	return err == nil && len(answer) == leaseBytes && answer[leaseShare] == shareNone // or it tells of a lease
}

func readReflection(fd int) []Option {
	if !reflects(fd) {
		return nil
	}
	return []Option{{Level: unix.SOL_IPV6, Name: ipv6FlowLabelManager, Value: reflection}}
}

// readLeases reads the flow labels that a socket may send with. For how long the host keeps one from others after the socket's
// end is left to the next host.
func readLeases(h hidden) (all []Option, err error) {
	for entry := range h.List(h.member, "ipv6_fl_socklist", "next") {
		lease := entry.Follow("fl", "ip6_flowlabel")
		share := lease.Number("share")
		if share != shareExclusive && share != shareAny || lease.IsSet("opt") {
			return nil, refusal("a flow label that has extension headers or is leased to a process or user (IPV6_FLOWLABEL_MGR)")
		}
		value := []byte{leaseShare: byte(share), leaseFlags: flagCreate, leaseBytes - 1: 0}
		copy(value, lease.Bytes("dst"))
		copy(value[leaseLabel:], lease.Bytes("label"))
		all = append(all, Option{Level: unix.SOL_IPV6, Name: ipv6FlowLabelManager, Value: value})
	}
	slices.Reverse(all) // the newest was first
	return all, nil
}

func manageFlowLabel(fd int, request []byte) error {
	reflect := bytes.Equal(request, reflection)
	if reflect && reflects(fd) { // as all do here (net.ipv6.flowlabel_reflect)
		return nil
	}
	switch err := Set(fd, unix.SOL_IPV6, ipv6FlowLabelManager, request); {
	case !errors.Is(err, unix.EPERM):
		return err
	case reflect:
		return fmt.Errorf("net.ipv6.flowlabel_consistency forbids reflecting the peer's flow label: %w", err)
	default:
		return fmt.Errorf("another socket holds the flow label or released it only recently (/proc/net/ip6_flowlabel): %w", err)
	}
}

// Dial is connect(2), with the flow label that is among the socket's options, if one is.
func Dial(fd int, to unix.Sockaddr, options []Option) error {
	label := Value(options, unix.SOL_IPV6, flowLabel)
	to6, ok := to.(*unix.SockaddrInet6)
	if !ok || len(label) != 4 {
		return unix.Connect(fd, to)
	}
	was, err := GetInt(fd, unix.SOL_IPV6, ipv6FlowinfoSend)
	if err == nil {
		err = SetInt(fd, unix.SOL_IPV6, ipv6FlowinfoSend, 1)
	}
	if err != nil {
		return fmt.Errorf("setting IPV6_FLOWINFO_SEND: %w", err)
	}
	return errors.Join(connectLabelled(fd, to6, label), SetInt(fd, unix.SOL_IPV6, ipv6FlowinfoSend, was))
}
