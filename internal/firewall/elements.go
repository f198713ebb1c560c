package firewall

import (
	"encoding/binary"
	"errors"
	"iter"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/nfnetlink"
)

// A freeze writes and reads sets with thousands of elements, so these are encoded without an allocation for each.

func align(length int) int { return (length + unix.NLA_ALIGNTO - 1) &^ (unix.NLA_ALIGNTO - 1) }

// encodeElements returns the content of NFTA_SET_ELEM_LIST_ELEMENTS.
func encodeElements(keys [][]byte) (out []byte) {
	header := func(kind uint16, length int) {
		out = binary.NativeEndian.AppendUint16(binary.NativeEndian.AppendUint16(out, uint16(unix.NLA_HDRLEN+length)), kind)
	}
	for _, key := range keys {
		padded := align(len(key))
		header(unix.NLA_F_NESTED|unix.NFTA_LIST_ELEM, 2*unix.NLA_HDRLEN+padded)
		header(unix.NLA_F_NESTED|unix.NFTA_SET_ELEM_KEY, unix.NLA_HDRLEN+padded)
		header(unix.NFTA_DATA_VALUE, len(key))
		out = append(append(out, key...), make([]byte, padded-len(key))...)
	}
	return out
}

// contents yields the content of each attribute of one kind in a list from the kernel.
func contents(list []byte, kind uint16) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for rest := list; len(rest) >= unix.NLA_HDRLEN; {
			length := int(binary.NativeEndian.Uint16(rest))
			if length < unix.NLA_HDRLEN || length > len(rest) {
				return
			}
			if binary.NativeEndian.Uint16(rest[2:])&^unix.NLA_F_NESTED == kind && !yield(rest[unix.NLA_HDRLEN:length]) {
				return
			}
			rest = rest[min(align(length), len(rest)):]
		}
	}
}

// SetKeys lists the keys of a set. If the set changes meanwhile, keys may be missing or repeated.
func SetKeys(table *nftables.Table, set string) (keys [][]byte, err error) {
	request, err := nfnetlink.Encode(func(e *netlink.AttributeEncoder) {
		e.String(unix.NFTA_SET_ELEM_LIST_TABLE, table.Name)
		e.String(unix.NFTA_SET_ELEM_LIST_SET, set)
	})
	if err != nil {
		return nil, err
	}
	socket, err := nfnetlink.Open()
	if err != nil {
		return nil, err
	}
	defer socket.Close()
	answers, err := socket.Do([]nfnetlink.Message{{
		Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETSETELEM, Flags: unix.NLM_F_DUMP, Family: uint8(table.Family), Attributes: request,
	}})
	if err != nil && !errors.Is(err, nfnetlink.ErrInterrupted) {
		return nil, err
	}
	for _, answer := range answers {
		for list := range contents(answer.Attributes, unix.NFTA_SET_ELEM_LIST_ELEMENTS) {
			for element := range contents(list, unix.NFTA_LIST_ELEM) {
				for key := range contents(element, unix.NFTA_SET_ELEM_KEY) {
					for value := range contents(key, unix.NFTA_DATA_VALUE) {
						keys = append(keys, value)
					}
				}
			}
		}
	}
	return keys, nil
}
