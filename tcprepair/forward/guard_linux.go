package forward

import (
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// GuardTable is the name of the table that Guard makes.
const GuardTable = "pagurus-guard"

const (
	guardChain    = "out"
	guardPriority = -301 // before connection tracking, and before the host's rules change marks
)

// Guard keeps the sockets of guests from beginning connections, unless that is seen to already. They are transparent, and a
// program can dissolve a connection (connect(2), AF_UNSPEC) and use its socket anew: from the home's address or, if
// it was accepted, from any. So what has inet.GuestMark sends no SYN.
//
// Nothing tells when the last such socket is closed, as one without a connection is in no list. So the rule is the host's,
// not some guests', and stays until the boot. Admit calls Guard, too.
//
// A second rule exempts the segments that a restore injects from connection tracking,
// which would translate them or find them invalid.
func Guard() error {
	table := &nftables.Table{Family: nftables.TableFamilyINet, Name: GuardTable}
	conn, err := firewall.New()
	if err != nil {
		return err
	}
	installed := func(chain string) bool { // to replace it takes milliseconds
		rules, _ := conn.GetRules(table, &nftables.Chain{Name: chain})
		return len(rules) > 0
	}
	if !installed(firewall.InjectedChain) {
		b := firewall.Batch{Table: table, Create: true}
		b.ExemptInjected()
		_ = firewall.Commit(&b) // fails on a kernel without connection tracking
	}
	if installed(guardChain) {
		return nil
	}
	const (
		flags    = 13 // where they stand in the header of TCP (RFC 9293, 3.1)
		syn, ack = 0x02, 0x10
	)
	b := firewall.Batch{Table: table, Create: true}
	b.SetChain(firewall.Chain{Name: guardChain, Hook: nftables.ChainHookOutput, Priority: guardPriority}, firewall.Rule{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.NativeEndian.PutUint32(inet.GuestMark)},
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_TCP}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: flags, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{syn | ack}, Xor: []byte{0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{syn}},
		&expr.Verdict{Kind: expr.VerdictDrop},
	})
	if err := firewall.Commit(&b); err != nil {
		return fmt.Errorf("installing the nftables rule for forwarded sockets: %w", err)
	}
	return nil
}
