package docker

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// An endpoint is a container's part of NetworkSettings.Networks.
type endpoint struct {
	endpointOptions
	Aliases                                  []string
	IPAddress, GlobalIPv6Address, MacAddress string
	IPAMConfig                               struct{ IPv4Address, IPv6Address string }
}

// endpointOptions are copied as they are.
type endpointOptions struct {
	Links      []string          `json:",omitempty"`
	DriverOpts map[string]string `json:",omitempty"`
	GwPriority int               `json:",omitempty"`
}

func (e *endpoint) addresses() (all []netip.Addr) {
	for _, text := range []string{e.IPAddress, e.GlobalIPv6Address} {
		if a, err := netip.ParseAddr(text); err == nil {
			all = append(all, a)
		}
	}
	return all
}

// A definition is the part of a network from which it is created again.
type definition struct {
	Name, Driver                     string
	EnableIPv4                       *bool `json:",omitempty"`
	EnableIPv6, Internal, Attachable bool
	Options, Labels                  map[string]string
	IPAM                             struct {
		Driver  string
		Options map[string]string
		Config  []pool
	}
}

type pool struct {
	Subnet, IPRange, Gateway string            `json:",omitempty"`
	AuxiliaryAddresses       map[string]string `json:",omitempty"`
}

const defaultNetwork = "bridge"

// noteNetworks describes the container's endpoints, or those of the container whose network it shares.
func (s *containerSpec) noteNetworks(ctx context.Context, c *inspection, member *sandbox.Member) error {
	owner := c
	for _, mode := range []string{"NetworkMode", "IpcMode"} {
		id, joins := strings.CutPrefix(oci.Field[string](s.HostConfig, mode), "container:")
		if !joins {
			continue
		}
		other, err := inspect(ctx, id)
		if err != nil {
			return err
		}
		s.HostConfig.Set(mode, "container:"+other.Name)
		if member.Joins = append(member.Joins, other.Name); mode == "NetworkMode" { // Docker refuses these, and inherits them again
			owner = other
			delete(s.Config, "Hostname")
			delete(s.Config, "ExposedPorts")
		}
	}
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(owner.NetworkSettings.Networks)), func(name string) bool { return name == "host" || name == "none" })
	if first := slices.Index(names, oci.Field[string](owner.HostConfig, "NetworkMode")); first > 0 {
		names[0], names[first] = names[first], names[0]
	}
	for _, name := range names {
		n, err := Manager{}.Network(ctx, nil, name)
		if n == nil {
			return errors.Join(fmt.Errorf("inspecting the network %s", name), err)
		}
		member.Networks = append(member.Networks, describeEndpoint(owner, *n))
	}
	if owner == c && len(names) > 0 {
		if s.HostConfig.Set("NetworkMode", names[0]); names[0] != defaultNetwork {
			s.Network, s.Aliases = names[0], member.Networks[0].Aliases
		}
	}
	return nil
}

func describeEndpoint(c *inspection, n sandbox.Network) sandbox.Endpoint {
	theirs := c.NetworkSettings.Networks[n.Name]
	e := sandbox.Endpoint{Network: n, Aliases: c.aliases(n.Name), Addresses: theirs.addresses(), Pinned: theirs.IPAMConfig.IPv4Address+theirs.IPAMConfig.IPv6Address != ""}
	if derived := len(e.Addresses) > 0 && theirs.MacAddress == net.HardwareAddr(append([]byte{0x02, 0x42}, e.Addresses[0].AsSlice()...)).String(); !derived {
		e.MAC = theirs.MacAddress
	}
	e.Options, _ = json.Marshal(theirs.endpointOptions)
	return e
}

// aliases leaves out the short ID, which Docker adds itself.
func (c *inspection) aliases(network string) []string {
	return slices.DeleteFunc(slices.Clone(c.NetworkSettings.Networks[network].Aliases), func(alias string) bool { return alias == fmt.Sprintf("%.12s", c.ID) })
}

// pinPorts keeps the ports that Docker has chosen.
func (s *containerSpec) pinPorts(c *inspection) {
	bindings := oci.Field[map[string][]oci.Object](c.HostConfig, "PortBindings")
	for port, actual := range c.NetworkSettings.Ports {
		chosen := len(bindings[port]) == 0 || slices.ContainsFunc(bindings[port], func(b oci.Object) bool {
			number, err := strconv.Atoi(oci.Field[string](b, "HostPort")) // it may be empty, or a range
			return err != nil || number == 0
		})
		if chosen && len(actual) > 0 && bindings != nil {
			bindings[port] = actual
		}
	}
	s.HostConfig.Set("PortBindings", bindings)
}

// endpointRequest returns the settings with which a container joins a network.
func endpointRequest(e sandbox.Endpoint) oci.Object {
	request := make(oci.Object)
	_ = json.Unmarshal(e.Options, &request) // release 5088287 sends none
	request.Set("Aliases", e.Aliases)
	if e.Direct { // the source still uses its own, which Docker may derive from the IP address again
		mac := append(net.HardwareAddr{0x02}, make([]byte, 5)...)
		_, _ = rand.Read(mac[1:]) // it never fails
		e.MAC = mac.String()
	}
	if e.Network.Driver != "ipvlan" { // which has its parent's
		request.Set("MacAddress", e.MAC)
	}
	if e.Assign != nil && (e.Pinned || e.Direct) {
		ipam := make(map[string]netip.Addr)
		for _, a := range e.Assign {
			ipam[map[bool]string{true: "IPv4Address", false: "IPv6Address"}[a.Is4()]] = a
		}
		request.Set("IPAMConfig", ipam)
	}
	return request
}

// Network implements [sandbox.Provider], as do the following methods.
func (Manager) Network(ctx context.Context, _ *sandbox.Instance, name string) (*sandbox.Network, error) {
	var d definition
	if found, err := find(ctx, "/networks/"+url.PathEscape(name), &d); !found || d.Name != name { // a name may also be a prefix of an ID
		return nil, err
	}
	n := &sandbox.Network{Name: name, Driver: d.Driver, Internal: d.Internal, Predefined: name == defaultNetwork}
	for i := range d.IPAM.Config {
		p := &d.IPAM.Config[i]
		subnet, err := netip.ParsePrefix(p.Subnet)
		if err != nil {
			return nil, fmt.Errorf("reading the subnets of the network %s: %w", name, err)
		}
		n.Subnets = append(n.Subnets, subnet)
		p.Gateway, _, _ = strings.Cut(p.Gateway, "/")
		if gateway, err := netip.ParseAddr(p.Gateway); err == nil {
			n.Gateways = append(n.Gateways, gateway)
		}
	}
	var err error
	n.Definition, err = json.Marshal(d)
	return n, err
}

func (Manager) CreateNetwork(ctx context.Context, _ *sandbox.Instance, n sandbox.Network, sameSubnets bool) error {
	var request struct {
		definition
		CheckDuplicate bool
	}
	if err := json.Unmarshal(n.Definition, &request); err != nil {
		return fmt.Errorf("decoding the definition of the network %s: %w", n.Name, err)
	}
	if request.CheckDuplicate = true; !sameSubnets {
		request.IPAM.Config = nil
	}
	return call(ctx, http.MethodPost, "/networks/create", request, nil)
}

func (Manager) RemoveNetwork(ctx context.Context, _ *sandbox.Instance, name string) {
	_ = call(ctx, http.MethodDelete, "/networks/"+url.PathEscape(name), nil, nil)
}

func (Manager) Addresses(ctx context.Context, in *sandbox.Instance) (map[string][]netip.Addr, error) {
	c, err := inspect(ctx, in.ID)
	if id, joins := strings.CutPrefix(oci.Field[string](c.HostConfig, "NetworkMode"), "container:"); joins {
		c, err = inspect(ctx, id)
	}
	all := make(map[string][]netip.Addr)
	for name, e := range c.NetworkSettings.Networks {
		all[name] = e.addresses()
	}
	return all, err
}
