package inet_test

import (
	"encoding/binary"
	"errors"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// What a firewall forbids a user, it forbids a socket that root has made for him.
func TestOwner(t *testing.T) {
	const user = 54321
	inettest.EnterNetwork(t)
	firewall := &nftables.Conn{}
	table := firewall.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "owner"})
	chain := firewall.AddChain(&nftables.Chain{Name: "out", Table: table, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookOutput, Priority: nftables.ChainPriorityFilter})
	firewall.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{
		&expr.Meta{Key: expr.MetaKeySKUID, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, user)},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}})
	if err := firewall.Flush(); err != nil {
		t.Fatal(err)
	}
	for uid, want := range map[uint32]error{user: unix.EPERM, user + 1: nil, 0: nil} {
		fd, err := inet.Open(unix.SOCK_DGRAM, inet.Identity{UID: uid, GID: uid})
		if err != nil {
			t.Fatal(err)
		}
		if err := unix.Sendto(fd, []byte{0}, 0, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: 9}); !errors.Is(err, want) {
			t.Errorf("user %d sends: %v", uid, err)
		}
		unix.Close(fd)
	}
}
