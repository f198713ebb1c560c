package migrate

import (
	"net/netip"
	"testing"
)

func TestInvalidAddressHooks(t *testing.T) {
	for name, spoil := range map[string]func(*Hook){
		"no assign":         func(h *Hook) { h.Points = []Point{AddressCheck} },
		"mixed points":      func(h *Hook) { h.Points = []Point{AddressAssign, PostMove} },
		"networks, no hook": func(h *Hook) { h.Points = []Point{PostMove} },
		"process match":     func(h *Hook) { h.Match.Command = "redis" },
		"on the source":     func(h *Hook) { h.Host = AtSource },
		"ignores failure":   func(h *Hook) { h.OnFailure = FailureContinues },
		"empty network":     func(h *Hook) { h.Networks = []netip.Prefix{{}} },
	} {
		h := Hook{Name: "route", Program: "route", Points: []Point{AddressAssign}, Networks: []netip.Prefix{netip.MustParsePrefix("10.99.0.0/24")}}.WithDefaults()
		if err := h.Validate(); err != nil {
			t.Fatal(err)
		}
		if spoil(&h); h.Validate() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
