package hold

import (
	"errors"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// What comes early waits until it is admitted, also where somebody has reloaded the firewall meanwhile.
func TestArrival(t *testing.T) {
	eachFamily(t, func(t *testing.T, p *pair) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		for _, reloaded := range []bool{false, true} {
			a, err := PrepareArrival(p.all())
			must(err)
			must(a.Begin())
			p.peer.write("early")
			a.hold.awaitHeld(t, 1)
			if n := p.opened.readable(); n != 0 {
				t.Errorf("%d bytes were not held", n)
			}
			if reloaded {
				var firewall nftables.Conn
				firewall.FlushRuleset()
				must(firewall.Flush())
			}
			must(a.Admit())
			p.peer.write(", late")
			p.opened.expect("early, late")
			must(a.Close())
			clean(t)
		}
	})
}

// An address may come back when the host has just stopped forwarding, and the hold is not gone yet.
func TestBackAfterForward(t *testing.T) {
	eachFamily(t, func(t *testing.T, p *pair) {
		h := p.holdAll()
		defer h.Close()
		p.leave()
		wire, err := netlink.LinkByName("wire")
		if err := errors.Join(err, h.LetOut(), h.Forward(t.Context(), time.Millisecond)); err != nil {
			t.Fatal(err)
		}
		if err := netlink.AddrAdd(wire, &netlink.Addr{IPNet: netlink.NewIPNet(p.serverAddr.AsSlice()), Flags: unix.IFA_F_NODAD}); err != nil {
			t.Fatal(err)
		}
		p.peer.write("back")
		p.opened.expect("back")
	})
}
