package inet

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// maxHeader is more than a program can set: of IPv6 each header has up to 2 KiB (ip(7),
// ipv6(7)).
const maxHeader = 1 << 11

// headers are options that are parts of packets, in the order of setting. Sockets of AF_INET6
// that talk IPv4 can have all of them.
var headers = []struct {
	level, name int
	label       string
}{
	{unix.SOL_IP, unix.IP_OPTIONS, "IP_OPTIONS"},
	{unix.SOL_IPV6, unix.IPV6_HOPOPTS, "IPV6_HOPOPTS"},
	{unix.SOL_IPV6, unix.IPV6_RTHDRDSTOPTS, "IPV6_RTHDRDSTOPTS"},
	{unix.SOL_IPV6, unix.IPV6_RTHDR, "IPV6_RTHDR"},
	{unix.SOL_IPV6, unix.IPV6_DSTOPTS, "IPV6_DSTOPTS"},
}

// ReadHeaders reads those that the program has set.
func ReadHeaders(fd int, ipv6 bool) (all []Option, err error) {
	for _, h := range headers {
		if h.level == unix.SOL_IPV6 && !ipv6 {
			break
		}
		value, err := Get(fd, h.level, h.name, maxHeader)
		if err != nil && !Unknown(err) {
			return nil, fmt.Errorf("reading %s: %w", h.label, err)
		}
		if len(value) > 0 {
			all = append(all, Option{Level: h.level, Name: h.name, Value: value})
		}
	}
	return all, nil
}

// SetHeaders sets them in a new socket.
func SetHeaders(fd int, all []Option) error {
	for _, o := range all {
		if err := Set(fd, o.Level, o.Name, o.Value); err != nil {
			return fmt.Errorf("setting header option %d at level %d: %w", o.Name, o.Level, err)
		}
	}
	return nil
}

// ValidateHeaders checks some from elsewhere.
func ValidateHeaders(all []Option) error {
next:
	for _, o := range all {
		for _, h := range headers {
			if o.Level == h.level && o.Name == h.name && len(o.Value) <= maxHeader {
				continue next
			}
		}
		return fmt.Errorf("invalid header option %d at level %d (%d bytes)", o.Name, o.Level, len(o.Value))
	}
	return nil
}
