package podman

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// A definition is the part of podman network inspect from which a network is created again.
type definition struct {
	Name      string `json:"name"`
	Driver    string `json:"driver"`
	Interface string `json:"network_interface"`
	Subnets   []struct {
		Subnet  netip.Prefix `json:"subnet"`
		Gateway netip.Addr   `json:"gateway"`
		Range   *struct {
			Start netip.Addr `json:"start_ip"`
			End   netip.Addr `json:"end_ip"`
		} `json:"lease_range"`
	} `json:"subnets"`
	Routes []struct {
		Destination string `json:"destination"`
		Gateway     string `json:"gateway"`
		Metric      *int   `json:"metric"`
	} `json:"routes"`
	IPv6     bool              `json:"ipv6_enabled"`
	Internal bool              `json:"internal"`
	DNS      bool              `json:"dns_enabled"`
	Servers  []string          `json:"network_dns_servers"`
	Labels   map[string]string `json:"labels"`
	Options  map[string]string `json:"options"`
	IPAM     map[string]string `json:"ipam_options"`
}

const defaultNetwork = "podman"

// keptLabel lists the networks on which only a migration has asked for the container's address, and not the user.
const keptLabel = "io.pagurus.kept-addresses"

// endpointOptions are the [sandbox.Endpoint]'s.
type endpointOptions struct {
	Interface string `json:"interface_name,omitempty"`
}

// A request is what a container has asked of one network.
type request struct {
	endpointOptions
	Addresses []string `json:"static_ips"`
	MAC       string   `json:"static_mac"`
}

var (
	addressFlag    = regexp.MustCompile(`^--ip6?(=|$)|[:,]ip6?=`)
	macFlag        = regexp.MustCompile(`^--mac-address(=|$)|[:,]mac=`)
	secretVariable = regexp.MustCompile(`(^|[=,])type=env(,|$)`)
)

// requests returns them by network. podman inspect shows only the outcome.
func (c client) requests(ctx context.Context, owner *inspection) (map[string]request, error) {
	var generated struct{ Networks map[string]request }
	id := owner.ID
	if owner.IsInfra {
		id = owner.Pod
	}
	err := c.decode(ctx, &generated, "generate", "spec", "--", id)
	if err == nil || !slices.ContainsFunc(owner.Config.CreateCommand, secretVariable.MatchString) {
		return generated.Networks, err
	}
	// That command fails for a container with a secret in its environment.
	all := make(map[string]request)
	for name, e := range owner.NetworkSettings.Networks {
		var r request
		if slices.ContainsFunc(owner.Config.CreateCommand, addressFlag.MatchString) {
			r.Addresses = []string{e.IPAddress}
		}
		if slices.ContainsFunc(owner.Config.CreateCommand, macFlag.MatchString) {
			r.MAC = e.MacAddress
		}
		all[name] = r
	}
	return all, nil
}

// networkOwner returns the container whose network namespace another is in, which may be itself.
func (c client) networkOwner(ctx context.Context, member *inspection) (*inspection, error) {
	if id, joins := strings.CutPrefix(member.HostConfig.NetworkMode, joinPrefix); joins {
		return c.inspect(ctx, id)
	}
	return member, nil
}

// joinPrefix begins the mode of a namespace that another container owns.
const joinPrefix = "container:"

// noteNetworks describes the endpoints of the container's network namespace, and names the containers whose namespaces it joins.
func (s *containerSpec) noteNetworks(ctx context.Context, c *inspection, member *sandbox.Member) error {
	owner, err := s.networkOwner(ctx, c)
	if err != nil {
		return err
	}
	for _, mode := range []*string{&c.HostConfig.NetworkMode, &c.HostConfig.IpcMode, &c.HostConfig.UTSMode} {
		id, joins := strings.CutPrefix(*mode, joinPrefix)
		if joins && id == member.Infra {
			*mode = joinPrefix
		} else if joins {
			other, err := s.inspect(ctx, id)
			if err != nil {
				return err
			}
			*mode, member.Joins = joinPrefix+other.Name, append(member.Joins, other.Name)
		}
	}
	if owner.HostConfig.NetworkMode != "bridge" {
		return owner.supportedNetwork()
	}
	requests, err := s.requests(ctx, owner)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(owner.NetworkSettings.Networks)) {
		n, err := s.network(ctx, name)
		if n == nil {
			return errors.Join(fmt.Errorf("inspecting the network %s", name), err)
		}
		theirs, r := owner.NetworkSettings.Networks[name], requests[name]
		e := sandbox.Endpoint{Network: *n, Aliases: owner.aliases(name), Addresses: theirs.addresses(), MAC: r.MAC}
		kept := strings.Split(owner.Config.Labels[keptLabel]+","+s.Pod.keptAddresses(), ",")
		e.Pinned = len(r.Addresses) > 0 && !slices.Contains(kept, name)
		e.Options, _ = json.Marshal(r.endpointOptions)
		if member.Networks = append(member.Networks, e); owner == c && s.Network == "" {
			s.Network = name
		}
	}
	return nil
}

// networkFlags returns the flags with which a container or pod joins its networks.
func networkFlags(endpoints []sandbox.Endpoint) []string {
	l := &flagList{}
	var kept []string
	for _, e := range endpoints {
		var o endpointOptions
		_ = json.Unmarshal(e.Options, &o) // then Podman chooses
		options := convert.Each(e.Aliases, func(alias string) string { return "alias=" + alias })
		if o.Interface != "" {
			options = append(options, "interface_name="+o.Interface)
		}
		if e.MAC != "" && !e.Direct { // on a shared segment, the source still uses it
			options = append(options, "mac="+e.MAC)
		}
		options = append(options, convert.Each(e.Assign, func(a netip.Addr) string { return map[bool]string{true: "ip=", false: "ip6="}[a.Is4()] + a.String() })...)
		if e.Assign != nil && !e.Pinned {
			kept = append(kept, e.Network.Name)
		}
		add(l, "network", strings.TrimSuffix(e.Network.Name+":"+strings.Join(options, ","), ":"))
	}
	if len(kept) > 0 {
		add(l, "label", keptLabel+"="+strings.Join(kept, ","))
	}
	return *l
}

func (c client) network(ctx context.Context, name string) (*sandbox.Network, error) {
	if found, err := c.has(ctx, "network", name); !found {
		return nil, err
	}
	var d definition
	if err := c.decode(ctx, &d, "network", "inspect", "--", name); err != nil || d.Name != name { // a name may also be a prefix of an ID
		return nil, err
	}
	n := &sandbox.Network{Name: name, Driver: d.Driver, Internal: d.Internal, Predefined: name == defaultNetwork}
	for _, s := range d.Subnets {
		if n.Subnets = append(n.Subnets, s.Subnet); s.Gateway.IsValid() {
			n.Gateways = append(n.Gateways, s.Gateway)
		}
	}
	var err error
	n.Definition, err = json.Marshal(d)
	return n, err
}

// flags returns those of podman network create.
func (d *definition) flags(sameSubnets bool) []string {
	l := &flagList{}
	add(l, "driver", d.Driver)
	add(l, "internal", d.Internal)
	add(l, "disable-dns", !d.DNS)
	add(l, "dns", d.Servers...)
	add(l, "ipam-driver", d.IPAM["driver"])
	addMap(l, "label", d.Labels)
	addMap(l, "opt", d.Options)
	if d.Driver != "bridge" && d.Interface != "" {
		add(l, "opt", "parent="+d.Interface)
	}
	for _, r := range d.Routes {
		if route := r.Destination + "," + r.Gateway; r.Metric == nil {
			add(l, "route", route)
		} else {
			add(l, "route", fmt.Sprint(route, ",", *r.Metric))
		}
	}
	if !sameSubnets {
		add(l, "ipv6", d.IPv6)
		return *l
	}
	for _, s := range d.Subnets {
		add(l, "subnet", s.Subnet)
		if add(l, "gateway", s.Gateway); s.Range != nil {
			add(l, "ip-range", leaseRange(s.Range.Start, s.Range.End))
		}
	}
	return *l
}

// leaseRange prefers a prefix, which is all that Podman 4 accepts. Podman leaves out a prefix's first address.
func leaseRange(start, end netip.Addr) string {
	for bits := start.BitLen(); bits > 0; bits-- {
		if p := netip.PrefixFrom(start.Prev(), bits); p == p.Masked() && p.Contains(end) && !p.Contains(end.Next()) {
			return p.String()
		}
	}
	return start.String() + "-" + end.String()
}

// Network implements [sandbox.Provider], as do the following methods.
func (Manager) Network(ctx context.Context, in *sandbox.Instance, name string) (*sandbox.Network, error) {
	spec, err := specOf(in)
	if err != nil {
		return nil, err
	}
	return spec.network(ctx, name)
}

func (Manager) CreateNetwork(ctx context.Context, in *sandbox.Instance, n sandbox.Network, sameSubnets bool) error {
	var d definition
	spec, err := specOf(in)
	if err := errors.Join(err, json.Unmarshal(n.Definition, &d)); err != nil {
		return err
	}
	_, err = spec.run(ctx, slices.Concat([]string{"network", "create"}, d.flags(sameSubnets), []string{"--", n.Name})...)
	return err
}

func (Manager) RemoveNetwork(ctx context.Context, in *sandbox.Instance, name string) {
	if spec, err := specOf(in); err == nil {
		_, _ = spec.run(ctx, "network", "rm", "--", name)
	}
}

func (Manager) Addresses(ctx context.Context, in *sandbox.Instance) (map[string][]netip.Addr, error) {
	spec, err := specOf(in)
	if err != nil {
		return nil, err
	}
	c, err := spec.inspect(ctx, in.ID)
	if err == nil {
		c, err = spec.networkOwner(ctx, c)
	}
	if err != nil {
		return nil, err
	}
	all := make(map[string][]netip.Addr)
	for name, e := range c.NetworkSettings.Networks {
		all[name] = e.addresses()
	}
	return all, nil
}
