package firewall

import (
	"errors"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/nfnetlink"
)

// A Batch collects changes to one table for [Commit].
type Batch struct {
	Table *nftables.Table
	// Create creates the table unless it exists.
	Create bool

	changes []change
}

// A change is one message, without the name of its table.
type change struct {
	operation, flags uint16
	// attributes adds offset to the priority of a hook.
	attributes func(e *netlink.AttributeEncoder, offset int32)
}

func (b *Batch) add(operation, flags uint16, attributes func(*netlink.AttributeEncoder)) {
	b.changes = append(b.changes, change{operation, flags, func(e *netlink.AttributeEncoder, _ int32) { attributes(e) }})
}

// A Chain is a list of rules. Without a Hook it is only reached by jumps.
type Chain struct {
	Name     string
	Hook     *nftables.ChainHook
	Type     nftables.ChainType // "" for filter
	Priority int32
	Device   string // in the netdev family
}

// AddChain creates a chain unless it exists.
func (b *Batch) AddChain(c Chain) {
	if c.Type == "" {
		c.Type = nftables.ChainTypeFilter
	}
	b.changes = append(b.changes, change{unix.NFT_MSG_NEWCHAIN, unix.NLM_F_CREATE, func(e *netlink.AttributeEncoder, offset int32) {
		e.String(unix.NFTA_CHAIN_NAME, c.Name)
		if c.Hook == nil {
			return
		}
		e.String(unix.NFTA_CHAIN_TYPE, string(c.Type))
		nfnetlink.Nest(e, unix.NFTA_CHAIN_HOOK, func(e *netlink.AttributeEncoder) {
			e.Uint32(unix.NFTA_HOOK_HOOKNUM, uint32(*c.Hook))
			e.Int32(unix.NFTA_HOOK_PRIORITY, c.Priority+offset)
			if c.Device != "" {
				e.String(unix.NFTA_HOOK_DEV, c.Device)
			}
		})
	}})
}

// SetChain creates a chain unless it exists, and replaces its rules.
func (b *Batch) SetChain(c Chain, rules ...Rule) {
	b.AddChain(c)
	b.flushChain(c.Name)
	for _, rule := range rules {
		b.AddRule(c.Name, rule)
	}
}

// InjectedChain is the chain that ExemptInjected sets.
const InjectedChain = "injected"

// ExemptInjected sets a chain that keeps packets with the priority [Untracked] out of connection tracking.
func (b *Batch) ExemptInjected() {
	const beforeRaw = -301
	b.SetChain(Chain{Name: InjectedChain, Hook: nftables.ChainHookOutput, Priority: beforeRaw}, slices.Concat(IsUntracked, Rule{&expr.Notrack{}}))
}

// DeleteChain removes a chain and its rules.
func (b *Batch) DeleteChain(name string) {
	b.flushChain(name)
	b.add(unix.NFT_MSG_DELCHAIN, 0, func(e *netlink.AttributeEncoder) { e.String(unix.NFTA_CHAIN_NAME, name) })
}

func (b *Batch) flushChain(name string) {
	b.add(unix.NFT_MSG_DELRULE, 0, func(e *netlink.AttributeEncoder) { e.String(unix.NFTA_RULE_CHAIN, name) })
}

// AddRule appends one rule, made of the given parts, to a chain.
func (b *Batch) AddRule(chain string, parts ...Rule) {
	rule, family := slices.Concat(parts...), byte(b.Table.Family)
	b.add(unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_APPEND, func(e *netlink.AttributeEncoder) {
		e.String(unix.NFTA_RULE_CHAIN, chain)
		nfnetlink.Nest(e, unix.NFTA_RULE_EXPRESSIONS, func(e *netlink.AttributeEncoder) {
			for _, expression := range rule {
				e.Do(unix.NLA_F_NESTED|unix.NFTA_LIST_ELEM, func() ([]byte, error) {
					if custom, ok := expression.(Custom); ok {
						return custom.encode()
					}
					return expr.Marshal(family, expression)
				})
			}
		})
	})
}

// AddSet creates a set unless it exists. Its keys concatenate the given types.
// Elements expire after timeout, if that is not zero.
func (b *Batch) AddSet(name string, timeout time.Duration, types ...nftables.SetDatatype) {
	b.addSet(name, 0, timeout, 0, types)
}

// AddSizedSet is AddSet for at most size elements, or any number if size is 0. The kernel allocates the
// hash table at once. Growing it instead makes a large insertion several times as slow.
func (b *Batch) AddSizedSet(name string, size int, types ...nftables.SetDatatype) {
	b.addSet(name, 0, 0, size, types)
}

// AddDynamicSet creates a set of at most size elements that rules can change, with [Update] and [Delete].
func (b *Batch) AddDynamicSet(name string, timeout time.Duration, size int, types ...nftables.SetDatatype) {
	b.addSet(name, unix.NFT_SET_EVAL, timeout, size, types)
}

func (b *Batch) addSet(name string, more uint32, timeout time.Duration, size int, types []nftables.SetDatatype) {
	b.add(unix.NFT_MSG_NEWSET, unix.NLM_F_CREATE, func(e *netlink.AttributeEncoder) {
		key, flags := types[0], uint32(0)
		if len(types) > 1 {
			key, flags = nftables.MustConcatSetType(types...), nftSetConcat
		}
		if len(types) > 1 || size > 0 {
			nfnetlink.Nest(e, unix.NFTA_SET_DESC, func(e *netlink.AttributeEncoder) {
				if size > 0 {
					e.Uint32(unix.NFTA_SET_DESC_SIZE, uint32(size))
				}
				if len(types) == 1 {
					return
				}
				nfnetlink.Nest(e, nftaSetDescConcat, func(e *netlink.AttributeEncoder) {
					for _, t := range types {
						nfnetlink.Nest(e, unix.NFTA_LIST_ELEM, func(e *netlink.AttributeEncoder) { e.Uint32(nftaSetFieldLen, t.Bytes) })
					}
				})
			})
		}
		if timeout > 0 {
			flags |= unix.NFT_SET_TIMEOUT
			e.Uint64(unix.NFTA_SET_TIMEOUT, uint64(timeout.Milliseconds()))
		}
		e.String(unix.NFTA_SET_NAME, name)
		e.Uint32(unix.NFTA_SET_ID, unusedSetID)
		e.Uint32(unix.NFTA_SET_FLAGS, flags|more)
		e.Uint32(unix.NFTA_SET_KEY_TYPE, key.GetNFTMagic())
		e.Uint32(unix.NFTA_SET_KEY_LEN, key.Bytes)
	})
}

// unusedSetID fills a mandatory attribute. Rules refer to sets by name.
const unusedSetID = 1

// AddElements adds keys to a set.
func (b *Batch) AddElements(set string, keys [][]byte) {
	b.elements(unix.NFT_MSG_NEWSETELEM, unix.NLM_F_CREATE, set, keys)
}

// DeleteElements removes keys from a set, which must contain them.
func (b *Batch) DeleteElements(set string, keys [][]byte) {
	b.elements(unix.NFT_MSG_DELSETELEM, 0, set, keys)
}

// FlushSet empties a set.
func (b *Batch) FlushSet(set string) {
	b.add(unix.NFT_MSG_DELSETELEM, 0, func(e *netlink.AttributeEncoder) { e.String(unix.NFTA_SET_ELEM_LIST_SET, set) })
}

// elementsPerMessage keeps the list within the 64 KiB of one attribute.
const elementsPerMessage = 500

func (b *Batch) elements(operation, flags uint16, set string, keys [][]byte) {
	for some := range slices.Chunk(keys, elementsPerMessage) {
		b.add(operation, flags, func(e *netlink.AttributeEncoder) {
			e.String(unix.NFTA_SET_ELEM_LIST_SET, set)
			e.Bytes(unix.NLA_F_NESTED|unix.NFTA_SET_ELEM_LIST_ELEMENTS, encodeElements(some))
		})
	}
}

// Commit applies the batches in one transaction: completely or not at all.
func Commit(batches ...*Batch) error {
	release, err := CommitPromptly(batches...)
	release()
	return err
}

// CommitPromptly is Commit for a freeze. The caller must call release later, also after an
// error: closing the socket after a deletion waits for an RCU grace period.
func CommitPromptly(batches ...*Batch) (release func(), err error) {
	if commit := delegate.Load(); commit != nil {
		requests, err := requestsOf(batches)
		if err == nil {
			err = (*commit)(requests)
		}
		return func() {}, err
	}
	if p := protector.Load(); p != nil {
		return func() {}, p.commit(batches)
	}
	return commitDirectly(batches)
}

// CommitUnprotected is Commit for a thread that has entered another network namespace than that of the process's [Protector].
func CommitUnprotected(batches ...*Batch) error {
	release, err := commitDirectly(batches)
	release()
	return err
}

func commitDirectly(batches []*Batch) (release func(), err error) {
	socket, err := nfnetlink.Open()
	if err != nil {
		return func() {}, err
	}
	var t transaction
	for _, b := range batches {
		if b.Create {
			t.create(idOf(b.Table), 0)
		}
		t.apply(idOf(b.Table), 0, b.changes...)
	}
	return func() { socket.Close() }, t.commit(socket)
}

// Remove deletes a table if it exists.
func Remove(table *nftables.Table) error {
	if err := Commit(&Batch{Table: table, changes: []change{deleteTable}}); !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}

// DeleteTable removes the table.
func (b *Batch) DeleteTable() { b.changes = append(b.changes, deleteTable) }

var deleteTable = change{unix.NFT_MSG_DELTABLE, 0, func(*netlink.AttributeEncoder, int32) {}}

type tableID struct {
	family nftables.TableFamily
	name   string
}

func idOf(t *nftables.Table) tableID { return tableID{t.Family, t.Name} }

// A transaction is a list of encoded changes.
type transaction struct {
	messages []nfnetlink.Message
	err      error
}

func (t *transaction) create(table tableID, flags uint32) {
	t.apply(table, 0, change{unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE, func(e *netlink.AttributeEncoder, _ int32) {
		if flags != 0 {
			e.Uint32(unix.NFTA_TABLE_FLAGS, flags)
		}
	}})
}

func (t *transaction) apply(table tableID, offset int32, changes ...change) {
	for _, c := range changes {
		attributes, err := nfnetlink.Encode(func(e *netlink.AttributeEncoder) {
			e.String(nftaTable, table.name)
			c.attributes(e, offset)
		})
		t.err = errors.Join(t.err, err)
		t.messages = append(t.messages, nfnetlink.Message{
			Type: unix.NFNL_SUBSYS_NFTABLES<<8 | c.operation, Flags: c.flags, Family: uint8(table.family), Attributes: attributes,
		})
	}
}

func (t *transaction) commit(socket *nfnetlink.Socket) error {
	if t.err != nil || len(t.messages) == 0 {
		return t.err
	}
	marker := func(kind uint16) []nfnetlink.Message {
		return []nfnetlink.Message{{Type: kind, Resource: unix.NFNL_SUBSYS_NFTABLES}}
	}
	_, err := socket.Do(slices.Concat(marker(unix.NFNL_MSG_BATCH_BEGIN), t.messages, marker(unix.NFNL_MSG_BATCH_END)))
	return err
}
