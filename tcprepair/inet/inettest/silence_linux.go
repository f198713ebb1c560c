package inettest

import (
	"encoding/binary"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Silence has the thread's network lose every packet but those of a priority, until the function that it returns is called:
// timers of sockets run whatever a test is just doing.
func Silence(t *testing.T, but uint32) (end func()) {
	t.Helper()
	var conn nftables.Conn
	flush := func() {
		t.Helper()
		if err := conn.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "silence"})
	chain := conn.AddChain(&nftables.Chain{
		Table: table, Name: "input", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookInput, Priority: nftables.ChainPriorityFilter,
	})
	conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
		&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, but)},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}})
	flush()
	return func() {
		t.Helper()
		conn.DelTable(table)
		flush()
	}
}
