package kubernetes

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"sync"

	"github.com/pagurus-project/pagurus/agent/internal/network/podnet"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/podop"
)

// aliases are those of this node. The controller sends the whole list periodically, so only the reservations are stored.
type aliases struct {
	host *sandbox.Host

	mu        sync.Mutex
	installed *podnet.Aliases
}

func (k Manager) addAliases(m podop.Mux) {
	a := &aliases{host: k.Host}
	podop.Query(m, podop.Reserve, a.reserve)
	podop.Query(m, podop.SetAliases, a.set)
	podop.Command(m, podop.Retain, k.retain)
}

func (a *aliases) reservations() reservations {
	return reservations(filepath.Join(a.host.Dir, "aliases"))
}

// ipamDirs finds the setting in CNI configurations, which containerd's status has as JSON strings.
var ipamDirs = regexp.MustCompile(`"dataDir\\": *\\"(/[^"\\]+)`)

func (a *aliases) reserve(ctx context.Context, uid string, address netip.Addr) (string, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	running, err := tasks(func(t *task) bool { return t.uid() == uid && t.hasNetwork() })
	if len(running) == 0 {
		return "the pod's sandbox has ended", err
	}
	config, err := ask(ctx, command.Flag(running[0].args, "-address"), criInfo("cniconfig"))
	if err != nil {
		return "", err
	}
	dirs := []string{defaultIPAMDir}
	for _, match := range ipamDirs.FindAllStringSubmatch(config, -1) {
		dirs = append(dirs, match[1])
	}
	if reserved, err := a.reservations().add(address, running[0].id(), dirs); reserved || err != nil {
		return "", err
	}
	return "the network plugin does not use host-local IPAM", nil
}

func (a *aliases) set(_ context.Context, _ string, all []podop.Alias) (lost []netip.Addr, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	var own []netip.Addr
	for _, alias := range all {
		if !alias.Address.Is4() || !alias.Target.Is4() || alias.Range.Addr().Is6() {
			return nil, fmt.Errorf("the alias %v for %v is not IPv4", alias.Address, alias.Target)
		}
		if !alias.Reserved {
			continue
		}
		reserved, err := a.reservations().renew(alias.Address)
		if err != nil {
			return nil, fmt.Errorf("renewing the reservation of %v: %w", alias.Address, err)
		}
		if own = append(own, alias.Address); !reserved {
			lost = append(lost, alias.Address)
		}
	}
	rules, err := podnet.PlanAliases(slices.DeleteFunc(all, func(a podop.Alias) bool { return slices.Contains(lost, a.Address) }))
	if err == nil && !rules.Equal(a.installed) {
		err = rules.Install()
	}
	if err != nil {
		return nil, err
	}
	a.installed = rules
	return lost, a.releaseExcept(own)
}

// releaseExcept also keeps an address for as long as its sandbox runs.
func (a *aliases) releaseExcept(wanted []netip.Addr) error {
	others, err := a.reservations().except(wanted)
	if len(others) == 0 {
		return err
	}
	pods, err := podAddresses()
	for _, address := range others {
		if err == nil && pods[address] == 0 {
			err = a.reservations().release(address)
		}
	}
	return err
}
