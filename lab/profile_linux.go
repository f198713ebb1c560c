package lab

import (
	"errors"
	"fmt"
	"os"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

const (
	extraDevices = 200
	// lastOpenPort ends the range that the hosts' firewalls open for services.
	// The ephemeral ports above it are closed.
	lastOpenPort = 32767
)

// applyProfile adds the profile's routing and firewalls to a connected lab.
// pids maps each host to its init process.
func (p *plan) applyProfile(pids map[string]int) error {
	if p.Profile == ProfileCloud {
		if err := inNetwork(pids[switchName], p.makeRouter); err != nil {
			return fmt.Errorf("setting up the router: %w", err)
		}
	}
	for _, h := range p.Hosts {
		var err error
		if p.Profile == ProfileCloud && h.Name != switchName {
			err = inNetwork(pids[h.Name], h.addDefaultRoutes)
		}
		if err == nil && p.Profile.firewalled() && h.Agent {
			err = inNetwork(pids[h.Name], func() error {
				return errors.Join(addExtraDevices(), sysctl("ipv4/conf/all/rp_filter", "1"), addHostFirewall())
			})
		}
		if err != nil {
			return fmt.Errorf("applying profile %s to %s: %w", p.Profile, h.Name, err)
		}
	}
	return nil
}

func sysctl(name, value string) error {
	return os.WriteFile("/proc/sys/net/"+name, []byte(value), 0)
}

// makeRouter turns the switch's ports into routed interfaces. A host may only
// send from addresses that the router routes to that host.
func (p *plan) makeRouter() error {
	errs := []error{sysctl("ipv4/ip_forward", "1"), sysctl("ipv6/conf/all/forwarding", "1")}
	for _, h := range p.Hosts {
		if h.Name == switchName {
			continue
		}
		port, err := netlink.LinkByName(h.Name)
		if err != nil {
			return err
		}
		errs = append(errs, netlink.LinkSetDown(port), netlink.LinkSetNoMaster(port),
			sysctl("ipv6/conf/"+h.Name+"/accept_dad", "0"), sysctl("ipv6/conf/"+h.Name+"/keep_addr_on_down", "1"),
			netlink.LinkSetUp(port))
		for _, gateway := range h.gateways() {
			errs = append(errs, addAddress(port, gateway))
		}
	}
	spoofed := []expr.Any{
		&expr.Fib{Register: 1, FlagSADDR: true, FlagIIF: true, ResultOIF: true},
		&expr.Cmp{Register: 1, Data: make([]byte, 4)},
		&expr.Counter{}, drop,
	}
	return errors.Join(append(errs, addChain("antispoof", nftables.ChainHookPrerouting, nftables.ChainPolicyAccept, spoofed))...)
}

func (h hostPlan) addDefaultRoutes() error {
	var errs []error
	for _, gateway := range h.gateways() {
		errs = append(errs, netlink.RouteAdd(&netlink.Route{Gw: gateway.Addr().AsSlice()}))
	}
	return errors.Join(errs...)
}

// addExtraDevices adds idle veth devices, as a container host has.
func addExtraDevices() error {
	for i := range extraDevices / 2 {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = fmt.Sprint("veth", 2*i)
		pair := &netlink.Veth{LinkAttrs: attrs, PeerName: fmt.Sprint("veth", 2*i+1)}
		if err := netlink.LinkAdd(pair); err != nil {
			return fmt.Errorf("adding %s: %w", pair.Name, err)
		}
		for _, name := range []string{pair.Name, pair.PeerName} {
			// IPv6 on these would fill the neighbour table, which all namespaces share.
			err := errors.Join(sysctl("ipv6/conf/"+name+"/disable_ipv6", "1"),
				netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: name}}))
			if err != nil {
				return fmt.Errorf("setting %s up: %w", name, err)
			}
		}
	}
	return nil
}

var (
	accept = &expr.Verdict{Kind: expr.VerdictAccept}
	drop   = &expr.Verdict{Kind: expr.VerdictDrop}
)

// addHostFirewall installs rules in the order that firewalld uses: invalid
// packets are dropped even on the loopback device.
func addHostFirewall() error {
	state := func(bits uint32, then ...expr.Any) []expr.Any {
		return append([]expr.Any{
			&expr.Ct{Key: expr.CtKeySTATE, Register: 1},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binaryutil.NativeEndian.PutUint32(bits), Xor: make([]byte, 4)},
			&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)},
		}, then...)
	}
	protocol := func(number byte, then ...expr.Any) []expr.Any {
		return append([]expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{number}}}, then...)
	}
	openPort := []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: binaryutil.BigEndian.PutUint16(lastOpenPort)},
		accept,
	}
	loopback := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFTYPE, Register: 1},
		&expr.Cmp{Register: 1, Data: binaryutil.NativeEndian.PutUint16(unix.ARPHRD_LOOPBACK)},
		accept,
	}
	established := state(expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED, accept)
	return errors.Join(
		addChain("input", nftables.ChainHookInput, nftables.ChainPolicyDrop,
			established, state(expr.CtStateBitINVALID, &expr.Counter{}, drop), loopback,
			protocol(unix.IPPROTO_ICMP, accept), protocol(unix.IPPROTO_ICMPV6, accept),
			protocol(unix.IPPROTO_TCP, openPort...), protocol(unix.IPPROTO_UDP, openPort...)),
		addChain("forward", nftables.ChainHookForward, nftables.ChainPolicyDrop, established))
}

// addChain adds a filter chain to the table "inet lab".
func addChain(name string, hook *nftables.ChainHook, policy nftables.ChainPolicy, rules ...[]expr.Any) error {
	conn, err := firewall.New()
	if err != nil {
		return err
	}
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "lab"})
	chain := conn.AddChain(&nftables.Chain{
		Table: table, Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: nftables.ChainPriorityFilter, Policy: &policy,
	})
	for _, rule := range rules {
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: rule})
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("installing firewall chain %s: %w", name, err)
	}
	return nil
}
