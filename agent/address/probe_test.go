package address

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

func TestProbe(t *testing.T) {
	for _, service := range []string{"10.77.0.100/24", "fd77::100/64"} {
		t.Run(service, func(t *testing.T) {
			free := newNetwork(t, service).service
			neighbour := free.Masked().Addr().Next().Next()
			for _, bits := range []int{free.Bits(), neighbour.BitLen()} {
				// A new link drops packets until the kernel has processed its carrier event.
				var err error
				for deadline := time.Now().Add(testenv.Timeout); err == nil && time.Now().Before(deadline); {
					err = Probe(netip.PrefixFrom(neighbour, bits))
				}
				if t.Log(err); !errors.Is(err, ErrInUse) {
					t.Errorf("the neighbour's address as /%d: %v", bits, err)
				}
				if err := Probe(netip.PrefixFrom(free.Addr(), bits)); err != nil {
					t.Errorf("a free address as /%d: %v", bits, err)
				}
			}
		})
	}
}

func TestRoutedAddress(t *testing.T) {
	for subnet, routed := range map[string]string{"10.77.0.100/24": "10.99.0.1/32", "fd77::100/64": "fd99::1/128"} {
		t.Run(routed, func(t *testing.T) {
			newNetwork(t, subnet)
			p := netip.MustParsePrefix(routed)
			lo := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}
			if err := errors.Join(netlink.LinkSetUp(lo), Check(p), Probe(p)); err != nil {
				t.Fatal(err)
			}
			if put, err := Put(p); err != nil || !put {
				t.Fatalf("Put: %t, %v", put, err)
			}
			if err := Check(p); !errors.Is(err, ErrPresent) {
				t.Errorf("Check after Put: %v", err)
			}
			if err := errors.Join(Announce(p), Remove(p.Addr()), Check(p)); err != nil {
				t.Error(err)
			}
		})
	}
}
