package image

import (
	"net/netip"
	"slices"
	"strings"
)

// A TunQueue is an open /dev/net/tun.
type TunQueue struct {
	Device     string `cbor:"device,omitempty"`      // the name of a TunDevice; empty: not attached yet
	Disabled   bool   `cbor:"disabled,omitempty"`    // IFF_DETACH_QUEUE
	SendBuffer int32  `cbor:"send_buffer,omitempty"` // 0: unlimited
}

// A TunDevice is a TUN or TAP interface whose queues are all in the tree.
type TunDevice struct {
	Name       string `cbor:"name"`
	Index      int    `cbor:"index"` // kept if it is free
	Flags      uint16 `cbor:"flags"` // of TUNSETIFF
	Persistent bool   `cbor:"persistent,omitempty"`
	Owner      int64  `cbor:"owner"` // -1: none, as for Group
	Group      int64  `cbor:"group"`

	HeaderBytes  int32  `cbor:"header_bytes"` // of IFF_VNET_HDR
	LittleEndian int32  `cbor:"little_endian,omitempty"`
	Offloads     uint32 `cbor:"offloads,omitempty"` // TUN_F_*

	LinkType    uint16 `cbor:"link_type"`  // ARPHRD_*
	LinkFlags   uint32 `cbor:"link_flags"` // IFF_UP and others
	NoCarrier   bool   `cbor:"no_carrier,omitempty"`
	MTU         int    `cbor:"mtu"`
	QueueLength int    `cbor:"queue_length"`
	MAC         []byte `cbor:"mac,omitempty"`
	Alias       string `cbor:"alias,omitempty"`
	Master      string `cbor:"master,omitempty"` // the bridge, bond or VRF that it is in

	Addresses []TunAddress `cbor:"addresses,omitempty"`
	Routes    []TunRoute   `cbor:"routes,omitempty"` // other than those that the addresses imply
}

// A TunAddress is an address of a TunDevice.
type TunAddress struct {
	Local     netip.Addr   `cbor:"local"`
	Network   netip.Prefix `cbor:"network"` // the peer on a point-to-point link, else Local with its prefix length
	Broadcast netip.Addr   `cbor:"broadcast,omitzero"`
	Label     string       `cbor:"label,omitempty"`
	Scope     int          `cbor:"scope,omitempty"`
	Flags     int          `cbor:"flags,omitempty"`
	// The remaining lifetimes in seconds. Valid is 0 for a permanent address.
	Valid     int `cbor:"valid,omitempty"`
	Preferred int `cbor:"preferred,omitempty"`
}

// A TunRoute is a unicast route through a TunDevice.
type TunRoute struct {
	To       netip.Prefix `cbor:"to"`
	Gateway  netip.Addr   `cbor:"gateway,omitzero"`
	Source   netip.Addr   `cbor:"source,omitzero"`
	Table    int          `cbor:"table"`
	Metric   int          `cbor:"metric,omitempty"`
	Scope    uint8        `cbor:"scope,omitempty"`
	Protocol int          `cbor:"protocol,omitempty"`
	TOS      int          `cbor:"tos,omitempty"`
	OnLink   bool         `cbor:"on_link,omitempty"`
	MTU      int          `cbor:"mtu,omitempty"`
	MTULock  bool         `cbor:"mtu_lock,omitempty"`
	MSS      int          `cbor:"mss,omitempty"`
}

// TunDevice returns the device with a name, or nil.
func (m *Image) TunDevice(name string) *TunDevice {
	if at := slices.IndexFunc(m.TunDevices, func(d TunDevice) bool { return d.Name == name }); at >= 0 {
		return &m.TunDevices[at]
	}
	return nil
}

// TunDeviceAt returns the device that has an address, or nil.
func (m *Image) TunDeviceAt(a netip.Addr) *TunDevice {
	for i := range m.TunDevices {
		if slices.ContainsFunc(m.TunDevices[i].Addresses, func(own TunAddress) bool { return own.Local == a.Unmap().WithZone("") }) {
			return &m.TunDevices[i]
		}
	}
	return nil
}

func (m *Image) validateTunDevices() error {
	const maxName = 15 // IFNAMSIZ - 1
	for i := range m.TunDevices {
		d := &m.TunDevices[i]
		if d.Name == "" || len(d.Name) > maxName || strings.ContainsAny(d.Name, "%/\x00") || m.TunDevice(d.Name) != d {
			return invalid("TUN device name %q is invalid or used twice", d.Name)
		}
		if slices.ContainsFunc(d.Addresses, func(a TunAddress) bool { return !a.Local.IsValid() || !a.Network.IsValid() }) ||
			slices.ContainsFunc(d.Routes, func(r TunRoute) bool { return !r.To.IsValid() }) {
			return invalid("TUN device %s has an invalid address or route", d.Name)
		}
	}
	return nil
}
