package hold

import (
	"testing"

	"github.com/google/nftables"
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
