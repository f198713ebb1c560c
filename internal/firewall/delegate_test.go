package firewall

import (
	"errors"
	"reflect"
	"testing"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// A delegated batch has the same effect on a table and its mirror as the batch itself, also if it deletes the table.
func TestCommitRequests(t *testing.T) {
	enterNetwork(t)
	p, err := protect(false, nil)
	must(t, err)
	defer p.Close()
	delegated := func(b *Batch) error {
		requests, err := requestsOf([]*Batch{b})
		must(t, err)
		return CommitRequests(requests)
	}
	var admin nftables.Conn
	state := func() (all []any) {
		chains, err := admin.ListChains()
		must(t, err)
		for _, chain := range chains {
			rules, err := admin.GetRules(chain.Table, chain)
			must(t, err)
			all = append(all, chain.Table.Name, chain.Name, chain.Priority, len(rules))
		}
		return all
	}
	must(t, Commit(dropping()))
	want := state()
	must(t, Remove(testTable))

	must(t, delegated(dropping()))
	if got := state(); len(got) == 0 || !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	removal := &Batch{Table: testTable, changes: []change{deleteTable}}
	must(t, delegated(removal))
	if restored, _, err := p.Check(); len(restored) > 0 || len(state()) > 0 || err != nil {
		t.Errorf("after the removal: restored %q, left %v, %v", restored, state(), err)
	}
	if err := delegated(removal); !errors.Is(err, unix.ENOENT) {
		t.Errorf("a second removal returned %v, want ENOENT", err)
	}
}
