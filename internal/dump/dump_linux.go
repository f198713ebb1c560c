// Package dump gets whole lists of rtnetlink, which tells of a change in the middle of one and leaves it to the caller to ask
// again (NLM_F_DUMP_INTR, Documentation/userspace-api/netlink/intro.rst).
package dump

import (
	"errors"

	"github.com/vishvananda/netlink"
)

const tries = 100

// Whole calls list until nothing has changed meanwhile, a hundred times at most.
func Whole[T any](list func() ([]T, error)) ([]T, error) {
	for try := 1; ; try++ {
		if all, err := list(); try == tries || !errors.Is(err, netlink.ErrDumpInterrupted) {
			return all, err
		}
	}
}

// Addresses are those of all devices, of a family such as [netlink.FAMILY_ALL].
func Addresses(family int) ([]netlink.Addr, error) {
	return Whole(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, family) })
}
