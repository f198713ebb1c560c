package agent

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

const (
	checkFirewallEvery = 250 * time.Millisecond
	pruneTunnelEvery   = 10 * time.Minute
)

// managesHostNetwork is false for an agent with a substitute for [HostGuests].
func (a *Agent) managesHostNetwork() bool {
	_, ok := a.config.Guests.(hostGuests)
	return ok
}

// keepNetwork keeps forwarding at work while the host's firewall, devices and
// cluster change. It comes before any migration is recovered.
func (a *Agent) keepNetwork() {
	hostnet.Advertise(a.config.Advertise)
	a.protectFirewall()
	a.running.Go(func() {
		hostnet.WatchDevices(a.alive, func(err error) {
			a.logger.Warn("cannot extend forwarding to new network devices", keyError, err)
		})
	})
	var absent []netip.Addr
	stop := repeatedly(pruneTunnelEvery, func() { absent = a.pruneTunnel(absent) })
	a.closeLast("tunnel upkeep", func() error { stop(); return nil })
}

// protectFirewall leaves the guard table unprotected and reinstalls it instead. That
// table always exists, and an owned one would make a saved ruleset fail to load.
func (a *Agent) protectFirewall() {
	protector, err := firewall.Protect(forward.GuardTable)
	if err != nil {
		a.logger.Warn("a firewall reload will break forwarded connections", keyError, err)
		return
	}
	failing := false
	stop := repeatedly(checkFirewallEvery, func() {
		restored, missing, err := protector.Check()
		if len(missing) > 0 {
			restored, err = append(restored, missing...), errors.Join(err, forward.Guard())
		}
		switch {
		case err != nil && !failing:
			a.logger.Error("cannot protect nftables tables from firewall reloads", keyError, err)
		case err == nil && len(restored) > 0:
			a.logger.Info("reinstalled nftables tables after a firewall reload", "tables", restored)
		}
		failing = err != nil
	})
	a.closeLast("firewall", func() error { stop(); return protector.Close() })
}

// pruneTunnel removes idle peers that are absent from the cluster now and were at
// the last call. It returns the absent ones.
func (a *Agent) pruneTunnel(before []netip.Addr) []netip.Addr {
	absent, err := hostnet.IdleTunnelPeers()
	members := slices.Collect(maps.Values(a.advertised()))
	absent = slices.DeleteFunc(absent, func(peer netip.Addr) bool { return slices.Contains(members, peer) })
	for _, peer := range absent {
		if slices.Contains(before, peer) {
			err = errors.Join(err, tunnel.RemovePeer(peer))
		}
	}
	if err != nil {
		a.logger.Warn("cannot remove former members from the tunnel", keyError, err)
	}
	return absent
}
