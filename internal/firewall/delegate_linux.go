package firewall

import (
	"sync/atomic"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"

	"github.com/pagurus-project/pagurus/internal/nfnetlink"
)

// A Request is a Batch as plain data, which another process can commit.
type Request struct {
	Family  nftables.TableFamily
	Table   string
	Create  bool
	Changes []EncodedChange
}

// An EncodedChange is one message, with its attributes for the table and for the table's mirror.
type EncodedChange struct {
	Operation, Flags uint16
	Plain, Mirrored  []byte
}

var delegate atomic.Pointer[func([]Request) error]

// Delegate sends all changes of this process to commit, which must pass them to [CommitRequests] in the process that
// has the network namespace's [Protector] and preserve the errno of the result. A Protector takes a table that
// another process deletes for one that was flushed, and restores it.
func Delegate(commit func([]Request) error) { delegate.Store(&commit) }

func requestsOf(batches []*Batch) ([]Request, error) {
	requests := make([]Request, len(batches))
	for i, b := range batches {
		requests[i] = Request{Family: b.Table.Family, Table: b.Table.Name, Create: b.Create}
		for _, c := range b.changes {
			encoded := EncodedChange{Operation: c.operation, Flags: c.flags}
			for offset, to := range []*[]byte{0: &encoded.Plain, mirrorOffset: &encoded.Mirrored} {
				var err error
				if *to, err = nfnetlink.Encode(func(e *netlink.AttributeEncoder) { c.attributes(e, int32(offset)) }); err != nil {
					return nil, err
				}
			}
			requests[i].Changes = append(requests[i].Changes, encoded)
		}
	}
	return requests, nil
}

// CommitRequests is [Commit] for the changes of a process that has called [Delegate].
func CommitRequests(requests []Request) error {
	batches := make([]*Batch, len(requests))
	for i, r := range requests {
		batches[i] = &Batch{Table: &nftables.Table{Family: r.Family, Name: r.Table}, Create: r.Create}
		for _, c := range r.Changes {
			var variants [2][]netlink.Attribute
			for offset, data := range [][]byte{0: c.Plain, mirrorOffset: c.Mirrored} {
				var err error
				if variants[offset], err = netlink.UnmarshalAttributes(data); err != nil {
					return err
				}
			}
			batches[i].changes = append(batches[i].changes, change{c.Operation, c.Flags, func(e *netlink.AttributeEncoder, offset int32) {
				for _, a := range variants[offset] {
					e.Bytes(a.Type, a.Data)
				}
			}})
		}
	}
	return Commit(batches...)
}
