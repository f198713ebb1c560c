package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// Docker gives a container the lowest free address. Asking for another one is refused on most networks, and would stay in the
// container's configuration. So fillers, which are containers with a placeholder, occupy the lower addresses during its start.

// fillerLabel has the migration of a filler.
const fillerLabel = "io.pagurus.filler"

const maxFillers = 64

// steer starts the fillers after which the next container on a network gets the endpoint's address.
func (k Manager) steer(ctx context.Context, migration, image, runtime string, e sandbox.Endpoint) error {
	var n occupancy
	if err := get(ctx, "/networks/"+url.PathEscape(e.Network.Name), &n); err != nil {
		return err
	}
	for range n.freeBelow(e.Assign[0]) {
		var created listed
		err := call(ctx, http.MethodPost, "/containers/create", map[string]any{
			"Image": image, "Entrypoint": []string{"filler"}, "Healthcheck": map[string][]string{"Test": {"NONE"}}, "Labels": map[string]string{fillerLabel: migration},
			"HostConfig": map[string]any{"Runtime": runtime, "NetworkMode": e.Network.Name, "LogConfig": map[string]string{"Type": "none"}},
		}, &created)
		if err == nil {
			err = k.Create(migration, created.ID)
		}
		if err == nil {
			err = call(ctx, http.MethodPost, "/containers/"+created.ID+"/start", nil, nil)
		}
		if err != nil {
			return fmt.Errorf("reserving an address on the network %s: %w", e.Network.Name, err)
		}
	}
	return nil
}

// An occupancy is a network with its running containers.
type occupancy struct {
	definition
	Containers map[string]struct{ IPv4Address, IPv6Address string }
}

// freeBelow counts the addresses that Docker would assign before the wanted one. It returns 0 if they are too many.
func (n *occupancy) freeBelow(wanted netip.Addr) (free int) {
	used := make(map[string]bool)
	for _, c := range n.Containers {
		for _, prefix := range []string{c.IPv4Address, c.IPv6Address} {
			address, _, _ := strings.Cut(prefix, "/")
			used[address] = true
		}
	}
	for _, p := range n.IPAM.Config {
		subnet, err1 := netip.ParsePrefix(p.Subnet)
		assignable, err2 := netip.ParsePrefix(cmp.Or(p.IPRange, p.Subnet))
		if err1 != nil || err2 != nil || !assignable.Contains(wanted) {
			continue
		}
		a := assignable.Masked().Addr()
		if a == subnet.Masked().Addr() {
			a = a.Next()
		}
		gateway, _, _ := strings.Cut(p.Gateway, "/")
		used[cmp.Or(gateway, a.String())] = true
		for _, reserved := range p.AuxiliaryAddresses {
			used[reserved] = true
		}
		for ; a.Less(wanted) && free <= maxFillers; a = a.Next() {
			if !used[a.String()] {
				free++
			}
		}
	}
	if free > maxFillers {
		return 0
	}
	return free
}

func removeFillers(ctx context.Context, migration string) error {
	all, err := listLabelled(ctx, fillerLabel, migration)
	for _, c := range all {
		err = errors.Join(err, remove(ctx, c.ID, true))
	}
	return err
}
