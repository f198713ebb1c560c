package network

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

const (
	checkFirewallEvery = 250 * time.Millisecond
	pruneTunnelEvery   = 10 * time.Minute
)

// Maintain keeps forwarding working while the host's firewall, devices and
// cluster change. Call it before any migration is recovered.
func (h *Host) Maintain() {
	hostnet.Advertise(h.Advertise)
	h.protectFirewall()
	h.Tasks.Go(func() {
		hostnet.WatchDevices(h.Alive, func(err error) {
			h.Log.Warn("cannot extend forwarding to new network devices", logline.KeyError, err)
		})
	})
	var absent []netip.Addr
	stop := daemon.Repeat(pruneTunnelEvery, func() { absent = h.pruneTunnel(absent) })
	h.Closers.Push("tunnel upkeep", func() error { stop(); return nil })
}

// protectFirewall leaves the guard table unprotected and reinstalls it instead. That
// table always exists, and an owned one would make a saved ruleset fail to load.
func (h *Host) protectFirewall() {
	protector, err := firewall.Protect(forward.GuardTable)
	if err != nil {
		h.Log.Warn("a firewall reload will break forwarded connections", logline.KeyError, err)
		return
	}
	failing := false
	stop := daemon.Repeat(checkFirewallEvery, func() {
		restored, missing, err := protector.Check()
		if len(missing) > 0 {
			restored, err = append(restored, missing...), errors.Join(err, forward.Guard())
		}
		switch {
		case err != nil && !failing:
			h.Log.Error("cannot protect nftables tables from firewall reloads", logline.KeyError, err)
		case err == nil && len(restored) > 0:
			h.Log.Info("reinstalled nftables tables after a firewall reload", "tables", restored)
		}
		failing = err != nil
	})
	h.Closers.Push("firewall", func() error { stop(); return protector.Close() })
}

// pruneTunnel removes idle peers that are absent from the cluster now and were at
// the last call. It returns the absent ones.
func (h *Host) pruneTunnel(before []netip.Addr) []netip.Addr {
	absent, err := hostnet.IdleTunnelPeers()
	members := slices.Collect(maps.Values(h.advertised()))
	absent = slices.DeleteFunc(absent, func(peer netip.Addr) bool { return slices.Contains(members, peer) })
	for _, peer := range absent {
		if slices.Contains(before, peer) {
			err = errors.Join(err, tunnel.RemovePeer(peer))
		}
	}
	if err != nil {
		h.Log.Warn("cannot remove former members from the tunnel", logline.KeyError, err)
	}
	return absent
}
