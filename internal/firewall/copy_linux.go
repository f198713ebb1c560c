package firewall

import (
	"encoding/binary"
	"errors"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/nfnetlink"
)

// attributes are the undecoded attributes of a kernel object, by type.
type attributes map[uint16][]byte

func parse(data []byte) attributes {
	list, _ := netlink.UnmarshalAttributes(data) // the kernel wrote them
	all := make(attributes)
	for _, a := range list {
		all[a.Type&^unix.NLA_F_NESTED] = a.Data
	}
	return all
}

func (a attributes) text(kind uint16) string { return unix.ByteSliceToString(a[kind]) }

func (a attributes) number(kind uint16) uint32 {
	if len(a[kind]) != 4 {
		return 0
	}
	return binary.BigEndian.Uint32(a[kind])
}

// only returns an encoder of the given attributes.
func (a attributes) only(kinds ...uint16) func(*netlink.AttributeEncoder) {
	return func(e *netlink.AttributeEncoder) {
		for _, kind := range kinds {
			if value, ok := a[kind]; ok {
				e.Bytes(kind, value)
			}
		}
	}
}

// An object is a table, chain, rule, set or list of elements.
type object struct {
	table tableID
	attributes
}

// list dumps the objects of one kind in a table, or in all tables if it has no
// name. Only a dump of elements needs a set.
func list(socket *nfnetlink.Socket, operation uint16, table tableID, set string) ([]object, error) {
	filter, err := nfnetlink.Encode(func(e *netlink.AttributeEncoder) {
		if table.name != "" {
			e.String(nftaTable, table.name)
		}
		if set != "" {
			e.String(unix.NFTA_SET_ELEM_LIST_SET, set)
		}
	})
	if err != nil {
		return nil, err
	}
	request := []nfnetlink.Message{{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | operation, Flags: unix.NLM_F_DUMP, Family: uint8(table.family), Attributes: filter}}
	const maxTries = 100
	answers, err := socket.Do(request)
	for try := 1; errors.Is(err, nfnetlink.ErrInterrupted) && try < maxTries; try++ {
		answers, err = socket.Do(request)
	}
	var all []object
	for _, m := range answers {
		a := parse(m.Attributes)
		if id := (tableID{nftables.TableFamily(m.Family), a.text(nftaTable)}); table.name == "" || id == table {
			all = append(all, object{id, a})
		}
	}
	return all, err
}

// copy adds the content of one table to another, and offset to the priority of its hooks.
func (t *transaction) copy(socket *nfnetlink.Socket, from, to tableID, offset int32) {
	read := func(operation uint16, set string) []object {
		all, err := list(socket, operation, from, set)
		t.err = errors.Join(t.err, err)
		return all
	}
	var b Batch
	for _, set := range read(unix.NFT_MSG_GETSET, "") {
		b.add(unix.NFT_MSG_NEWSET, unix.NLM_F_CREATE, func(e *netlink.AttributeEncoder) {
			set.only(unix.NFTA_SET_NAME, unix.NFTA_SET_FLAGS, unix.NFTA_SET_KEY_TYPE, unix.NFTA_SET_KEY_LEN, unix.NFTA_SET_DESC, unix.NFTA_SET_TIMEOUT)(e)
			e.Uint32(unix.NFTA_SET_ID, unusedSetID)
		})
		// A dump can skip elements while the kernel resizes the set, so take the union of two.
		for range 2 {
			for _, elements := range read(unix.NFT_MSG_GETSETELEM, set.text(unix.NFTA_SET_NAME)) {
				b.add(unix.NFT_MSG_NEWSETELEM, unix.NLM_F_CREATE, elements.only(unix.NFTA_SET_ELEM_LIST_SET, unix.NFTA_SET_ELEM_LIST_ELEMENTS))
			}
		}
	}
	for _, chain := range read(unix.NFT_MSG_GETCHAIN, "") {
		hook := parse(chain.attributes[unix.NFTA_CHAIN_HOOK])
		c := Chain{
			Name: chain.text(unix.NFTA_CHAIN_NAME), Type: nftables.ChainType(chain.text(unix.NFTA_CHAIN_TYPE)),
			Priority: int32(hook.number(unix.NFTA_HOOK_PRIORITY)), Device: hook.text(unix.NFTA_HOOK_DEV),
		}
		if deviceGone := from.family == nftables.TableFamilyNetdev && c.Device == ""; len(hook) > 0 && !deviceGone {
			c.Hook = new(nftables.ChainHook(hook.number(unix.NFTA_HOOK_HOOKNUM)))
		}
		b.AddChain(c)
	}
	for _, rule := range read(unix.NFT_MSG_GETRULE, "") {
		b.add(unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_APPEND, rule.only(unix.NFTA_RULE_CHAIN, unix.NFTA_RULE_EXPRESSIONS))
	}
	t.apply(to, offset, b.changes...)
}
