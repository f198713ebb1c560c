package forward

import (
	"errors"
	"testing"

	"github.com/google/nftables"
)

// It is one rule, however often it is asked for, and whoever has flushed its table.
func TestGuard(t *testing.T) {
	newLab(t, false).b.do(func() error {
		conn, table := &nftables.Conn{}, &nftables.Table{Family: nftables.TableFamilyINet, Name: GuardTable}
		err := Guard()
		conn.FlushTable(table)
		err = errors.Join(err, conn.Flush(), Guard(), Guard())
		rules, listed := conn.GetRules(table, &nftables.Chain{Name: guardChain})
		if len(rules) != 1 {
			t.Errorf("%d rules", len(rules))
		}
		return errors.Join(err, listed)
	})
}
