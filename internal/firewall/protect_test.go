package firewall

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

var testTable = &nftables.Table{Family: nftables.TableFamilyNetdev, Name: "pagurus-test"}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var oneProtector sync.Mutex

func enterNetwork(t *testing.T) {
	t.Helper()
	inettest.EnterNetwork(t)
	oneProtector.Lock()
	t.Cleanup(oneProtector.Unlock)
}

// dropping returns a table that drops datagrams to the endpoints in its set.
func dropping(endpoints ...netip.AddrPort) *Batch {
	b := &Batch{Table: testTable, Create: true}
	b.AddSet("blocked", 0, IPv4.KeyTypes(1)...)
	for _, end := range endpoints {
		b.AddElements("blocked", [][]byte{Key(end)})
	}
	b.SetChain(Chain{Name: "rules"}, slices.Concat(NotInjected, IPv4.Protocol(unix.IPPROTO_UDP), In("blocked", IPv4.Destination()), Rule{&expr.Counter{}}, Drop))
	b.SetChain(Chain{Name: "lo", Hook: nftables.ChainHookIngress, Priority: -500, Device: "lo"}, Jump("rules"))
	return b
}

func TestProtector(t *testing.T) {
	for _, c := range []struct {
		name              string
		persist, existing bool
	}{{"owned", true, false}, {"mirrored", false, false}, {"older table", true, true}} {
		t.Run(c.name, func(t *testing.T) {
			enterNetwork(t)
			conn, err := net.ListenUDP("udp4", &net.UDPAddr{Port: 9})
			must(t, err)
			defer conn.Close()
			open, blocked := netip.MustParseAddrPort("127.0.0.1:9"), netip.MustParseAddrPort("127.0.0.2:9")
			mustBlock := func(when string) {
				t.Helper()
				_, err1 := conn.WriteToUDPAddrPort([]byte("b"), blocked)
				_, err2 := conn.WriteToUDPAddrPort([]byte("o"), open)
				got := make([]byte, 1)
				_, err3 := conn.Read(got)
				if must(t, errors.Join(err1, err2, err3)); got[0] != 'o' {
					t.Fatalf("%s, the rule has no effect", when)
				}
			}
			if c.existing {
				must(t, Commit(dropping()))
			}
			var admin nftables.Conn
			for agent := range 2 {
				p, err := protect(c.persist, []string{"pagurus-excepted"})
				testenv.Feature(t, 6, 9, err)
				defer p.Close()
				if agent == 0 {
					must(t, Commit(dropping(blocked)))
				}
				admin.FlushRuleset()
				must(t, admin.Flush())
				mustBlock("after a flush")
				restored, missing, err := p.Check()
				if mirrored := !c.persist || c.existing; err != nil || slices.Contains(restored, testTable.Name) != mirrored || len(missing) != 1 {
					t.Errorf("restored %q, missing %q, %v", restored, missing, err)
				}
				must(t, p.Close())
				mustBlock("without a protector")
			}
			p, err := protect(c.persist, nil)
			must(t, err)
			defer p.Close()
			admin.FlushRuleset()
			must(t, errors.Join(admin.Flush(), Remove(testTable), Remove(testTable)))
			if left, err := admin.ListTables(); len(left) > 0 || err != nil {
				t.Errorf("%d tables are left, %v", len(left), err)
			}
		})
	}
}

// A failed batch must not leave answers behind for the next one, however many it has.
func TestLargeBatches(t *testing.T) {
	enterNetwork(t)
	p, err := Protect()
	must(t, err)
	defer p.Close()
	bad, good := dropping(), dropping()
	for range 5000 {
		bad.AddRule("missing", Accept)
		good.AddRule("rules", Accept)
	}
	if err := Commit(bad); !errors.Is(err, unix.ENOENT) {
		t.Errorf("got %v, want ENOENT", err)
	}
	must(t, Commit(good))
}

func TestUntrackedIsInjectionPriority(t *testing.T) {
	if Untracked != tcprepair.Priority {
		t.Errorf("Untracked is %#x, tcprepair.Priority %#x", Untracked, tcprepair.Priority)
	}
}
