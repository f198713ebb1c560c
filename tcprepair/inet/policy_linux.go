package inet

import (
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"
)

// Where the parts of a struct xfrm_userpolicy_info are (include/uapi/linux/xfrm.h). The selector is first.
const (
	policyFamily    = 40
	policyDevice    = 48
	policyLifetime  = 56
	policyPriority  = 152
	policyDirection = 160 // then action and flags
	policyBytes     = 168
)

// readPolicies reads by which a socket is exempt from the host's IPsec, or blocked, for what comes and for what goes.
func readPolicies(h hidden) (all []Option, err error) {
	level, name := unix.SOL_IP, unix.IP_XFRM_POLICY
	if h.ipv6 {
		level, name = unix.SOL_IPV6, unix.IPV6_XFRM_POLICY
	}
	for direction, pointer := range slices.Collect(slices.Chunk(h.Bytes(h.member), 8)) {
		at := binary.NativeEndian.Uint64(pointer)
		if at == 0 {
			continue
		}
		p := h.Other("xfrm_policy", at)
		if p.Number("xfrm_nr") != 0 || p.IsSet("security") {
			return nil, refusal("an IPsec policy (IP_XFRM_POLICY, IPV6_XFRM_POLICY)")
		}
		value := make([]byte, policyBytes)
		copy(value, p.Bytes("selector"))
		copy(value[policyFamily:], p.Bytes("family")) // IP_IPSEC_POLICY leaves the selector without
		copy(value[policyLifetime:], p.Bytes("lft"))
		copy(value[policyPriority:], p.Bytes("priority"))
		copy(value[policyDirection:], []byte{byte(direction), byte(p.Number("action")), byte(p.Number("flags"))})
		if all, err = addNamed(all, level, name, value); err != nil {
			return nil, err
		}
	}
	return all, nil
}
