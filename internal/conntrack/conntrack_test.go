package conntrack

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

func TestRoundTrip(t *testing.T) {
	inettest.EnterNetwork(t)
	at := netip.MustParseAddrPort
	entries := []Entry{
		{false, at("192.0.2.1:8080"), at("192.0.2.9:5"), at("192.0.2.2:80"), at("192.0.2.9:5"), true, 7},
		{false, at("192.0.2.1:40000"), at("192.0.2.50:443"), at("192.0.2.2:61000"), at("192.0.2.9:8443"), false, 0},
		{true, at("[2001:db8::1]:40000"), at("[2001:db8::9]:53"), at("[2001:db8::2]:41000"), at("[2001:db8::9]:53"), false, 0},
	}
	for port := range uint16(1000) { // several batches
		local, remote := at("192.0.2.1:1"), netip.AddrPortFrom(netip.MustParseAddr("192.0.2.9"), port+1)
		entries = append(entries, Entry{false, local, remote, local, remote, port%2 == 0, 0})
	}
	var stale []Entry
	for _, e := range entries {
		stale = append(stale, Entry{e.UDP, e.Local, e.Remote, e.Local, e.Remote, !e.Inbound, 1})
	}
	for _, step := range []struct {
		name       string
		do         func([]Entry) error
		with, want []Entry
	}{{"Add", Add, stale, stale}, {"Replace", Replace, entries, entries}, {"Add again", Add, stale, entries}, {"Delete", Delete, stale, nil}} {
		if err := step.do(step.with); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		if got, err := Lookup(stale); err != nil || !slices.Equal(got, step.want) {
			t.Fatalf("after %s: %d entries, starting with %v; %v", step.name, len(got), got[:min(len(got), 3)], err)
		}
	}
	if err := CheckRoom(1); err != nil {
		t.Error(err)
	}
	if CheckRoom(int(sysctl("max", 0))+1) == nil {
		t.Error("there is room for more than nf_conntrack_max")
	}
}
