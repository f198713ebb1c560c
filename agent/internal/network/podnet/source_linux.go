package podnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

var sourceTable = &nftables.Table{Family: nftables.TableFamilyNetdev, Name: tableName}

// The chain "switch" is empty until the commit, and then jumps to "forward".
const switchChain, forwardChain = "switch", "forward"

func configureSource(t podop.Tunnel, tunnel int, peer netip.Addr) error {
	gateway, uplink, err := defaultGateway()
	if err != nil {
		return err
	}
	ingress := func(name, device string) firewall.Chain {
		return firewall.Chain{Name: name, Hook: nftables.ChainHookIngress, Priority: priority, Device: device}
	}
	in := slices.Concat(rewrite(destination[0], t.From.Pod, t.To.Pod), firewall.Forward(tunnel, peer))
	// Also a peer on the same link is reached through the gateway: it may have migrated, and no longer answer ARP.
	out := slices.Concat(rewrite(source[0], t.To.Pod, t.From.Pod), firewall.Forward(uplink.Index, gateway))

	b := firewall.Batch{Table: sourceTable, Create: true}
	b.SetChain(firewall.Chain{Name: forwardChain}, slices.Concat(isTCP, in), slices.Concat(isUDP, in))
	b.SetChain(firewall.Chain{Name: switchChain})
	b.SetChain(ingress("received", uplink.Name), firewall.Jump(switchChain))
	b.SetChain(ingress("held", "lo"), slices.Concat(firewall.Meta(expr.MetaKeyPRIORITY, firewall.Replayed), firewall.Jump(switchChain)))
	b.SetChain(ingress("replies", device), slices.Concat(isForged, firewall.Drop), slices.Concat(isTCP, out), slices.Concat(isUDP, out))
	if err := firewall.CommitUnprotected(&b); err != nil {
		return fmt.Errorf("installing the forwarding rules of the pod: %w", err)
	}
	return nil
}

// StartForwarding sends the pod's packets into the tunnel. It only adds a rule, because deleting one takes milliseconds.
func StartForwarding() error {
	b := firewall.Batch{Table: sourceTable}
	b.AddRule(switchChain, firewall.Jump(forwardChain))
	return commitSwitch(&b)
}

// RefuseNew forwards only the connections that exist. The old sandbox resets any other.
func RefuseNew() error {
	return setSwitch(slices.Concat(isSYN, firewall.Accept), firewall.Jump(forwardChain))
}

// StopForwarding undoes StartForwarding.
func StopForwarding() error { return setSwitch() }

func setSwitch(rules ...firewall.Rule) error {
	b := firewall.Batch{Table: sourceTable}
	b.SetChain(firewall.Chain{Name: switchChain}, rules...)
	return commitSwitch(&b)
}

// commitSwitch does nothing if the sandbox has lost its tunnel, as when the pod was deleted.
func commitSwitch(b *firewall.Batch) error {
	if err := firewall.CommitUnprotected(b); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("changing the forwarding of the pod: %w", err)
	}
	return nil
}

// Divert sends the held packets that begin a flow through the tunnel, so that the replacement answers them
// the same way. It returns the others. Call it after StartForwarding.
func Divert(packets []byte) ([]byte, error) {
	begins := func(h *hold.Header) bool { return (h.SYN || h.UDP) && h.From.Addr() != h.To.Addr() }
	first, err1 := hold.Edit(packets, begins)
	rest, err2 := hold.Edit(packets, func(h *hold.Header) bool { return !begins(h) })
	return rest, errors.Join(err1, err2, hold.Replay(first))
}
