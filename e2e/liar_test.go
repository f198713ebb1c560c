package e2e

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/cluster/member/membertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// TestHostileGossip has the key of gossip, and tells each daemon lies about all others from the freeze of a migration on. That comes to its
// end all the same, also with another leader, and so does the next one.
func TestHostileGossip(t *testing.T) {
	testenv.Long(t)
	anotherLab(limit(t, time.Minute), t) // gossip never gets over it
	key, err := trust.LoadGossipKey(filepath.Join(filepath.Dir(host(t, "host-c").Daemon("agent").Log()), "../gossip.key"))
	if err != nil {
		t.Fatal(err)
	}
	liar := membertest.Liar{Key: key}
	nowhere := fmt.Sprint(host(t, "host-c").Address(), ":1")

	t.Run("elsewhere and full", func(t *testing.T) {
		f := newFault(t, "host-a", "promising")
		f.begin()
		f.await("the migration to be held", f.isHeld)
		f.lie(func(id trust.Identity, gossip netip.AddrPort) []byte { return liar.Elsewhere(id, gossip, nowhere) }, nowhere)
		back := f.kill(leader)
		f.letGo()
		f.await("the leader to be back", back)
		f.judge([]migrate.State{migrate.StateDone})
		moved(f.ctx, t, f.process, "host-a")
		f.end()
	})
	t.Run("dead", func(t *testing.T) {
		f := newFault(t, "host-b", "committing")
		f.begin()
		f.await("the migration to be held", f.isHeld)
		f.lie(func(id trust.Identity, _ netip.AddrPort) []byte { return liar.Dead(id) }, "dead")
		f.letGo()
		f.judge([]migrate.State{migrate.StateDone})
		moved(f.ctx, t, f.process, "host-a")
		f.end()
	})
}

// lie tells all daemons something about each, again and again until the test is over. It returns when the coordinators have noticed it.
func (f *fault) lie(about func(id trust.Identity, gossip netip.AddrPort) []byte, noticed string) {
	f.t.Helper()
	members := make(map[netip.AddrPort]trust.Identity)
	for _, name := range []string{"host-a", "host-b", "host-c"} {
		members[netip.AddrPortFrom(host(f.t, name).Address(), 7410)] = trust.Identity{Role: trust.RoleCoordinator, Name: name}
		members[netip.AddrPortFrom(host(f.t, name).Address(), 7420)] = trust.Identity{Role: trust.RoleAgent, Name: name}
	}
	var conn *net.UDPConn
	if err := within(f.t, "host-c", func() (err error) {
		conn, err = net.ListenUDP("udp4", nil)
		return err
	}); err != nil {
		f.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(f.ctx)
	var lying sync.WaitGroup
	f.t.Cleanup(func() { cancel(); lying.Wait(); conn.Close() })
	lying.Go(func() {
		for tick := time.Tick(200 * time.Millisecond); ctx.Err() == nil; <-tick {
			for to := range members {
				for at, id := range members {
					_, _ = conn.WriteToUDPAddrPort(about(id, at), to) // who does not hear it will the next time
				}
			}
		}
	})
	for _, name := range []string{"host-a", "host-b", "host-c"} {
		f.await("the coordinator of "+name+" to notice", func() bool {
			log, _ := os.ReadFile(host(f.t, name).Daemon("coordinator").Log())
			for line := range strings.Lines(string(log)) {
				if strings.Contains(line, "gossip disagrees") && strings.Contains(line, noticed) {
					return true
				}
			}
			return false
		})
	}
}
