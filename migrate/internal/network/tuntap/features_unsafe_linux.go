package tuntap

import (
	"encoding/binary"
	"fmt"
	"structs"
	"unsafe"

	"golang.org/x/sys/unix"
)

// offloads maps the interface features that TUNSETOFFLOAD enables to its flags. The driver has no call that reads them.
var offloads = map[string]uint32{
	"tx-checksum-ip-generic":       unix.TUN_F_CSUM,
	"tx-tcp-segmentation":          unix.TUN_F_TSO4,
	"tx-tcp6-segmentation":         unix.TUN_F_TSO6,
	"tx-tcp-ecn-segmentation":      unix.TUN_F_TSO_ECN,
	"tx-udp-segmentation":          unix.TUN_F_USO4 | unix.TUN_F_USO6,
	"tx-udp_tnl-segmentation":      0x80,  // TUN_F_UDP_TUNNEL_GSO (include/uapi/linux/if_tun.h)
	"tx-udp_tnl-csum-segmentation": 0x100, // TUN_F_UDP_TUNNEL_GSO_CSUM
}

// Of include/uapi/linux/ethtool.h.
const (
	featureSet       = 4  // ETH_SS_FEATURES
	featureNameBytes = 32 // ETH_GSTRING_LEN
	maxFeatures      = 256
)

// ifreqABI is struct ifreq with ifr_data (include/uapi/linux/if.h).
type ifreqABI struct {
	_    structs.HostLayout
	name [unix.IFNAMSIZ]byte
	data *byte
	_    [16]byte
}

// ethtool sends a request that begins with some words, and returns what the kernel has written over it.
func ethtool(socket int, device string, room int, words ...uint32) ([]byte, error) {
	buffer := make([]byte, 4*len(words)+room)
	for i, w := range words {
		binary.NativeEndian.PutUint32(buffer[4*i:], w)
	}
	request := ifreqABI{data: &buffer[0]}
	copy(request.name[:], device)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(socket), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return nil, fmt.Errorf("reading the offloads: %w", errno)
	}
	return buffer, nil
}

func readOffloads(device string) (flags uint32, err error) {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(socket)
	// struct ethtool_gfeatures: cmd, size, and for each 32 features: available, requested, active, never_changed.
	const blockBytes, activeAt = 16, 8
	features, err := ethtool(socket, device, maxFeatures/32*blockBytes, unix.ETHTOOL_GFEATURES, maxFeatures/32)
	if err != nil {
		return 0, err
	}
	// struct ethtool_gstrings: cmd, string_set, len, data. Older kernels write all names whatever len is.
	count := int(binary.NativeEndian.Uint32(features[4:])) * 32
	names, err := ethtool(socket, device, count*featureNameBytes, unix.ETHTOOL_GSTRINGS, featureSet, 0)
	if err != nil {
		return 0, err
	}
	for i := range min(count, maxFeatures) {
		if binary.NativeEndian.Uint32(features[8+i/32*blockBytes+activeAt:])&(1<<(i%32)) != 0 {
			flags |= offloads[unix.ByteSliceToString(names[12+i*featureNameBytes:][:featureNameBytes])]
		}
	}
	return flags, nil
}

// hasFilter reports a TAP device that has been given a classic BPF filter. The driver returns only the program's own
// pointer to the instructions, which need not be valid any more.
func hasFilter(fd int) (bool, error) {
	var program [2]uint64 // struct sock_fprog
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.TUNGETFILTER, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return false, fmt.Errorf("reading the filter: %w", errno)
	}
	return uint16(program[0]) != 0, nil
}
