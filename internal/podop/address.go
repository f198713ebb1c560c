package podop

import "net/netip"

// Operations that keep a pod's former addresses working.
const (
	Retain     Op[[]netip.Addr, None]    = "retain"      // the pod's containers may use these addresses as their own
	Reserve    Op[netip.Addr, string]    = "reserve"     // keeps the pod's address from other pods, or returns why it cannot
	SetAliases Op[[]Alias, []netip.Addr] = "set-aliases" // replaces the node's aliases, and returns those whose reservation is lost
	Redirect   Op[Redirection, None]     = "redirect"    // repoints the UDP flows of the node's pods and programs
	Reset      Op[[]Flow, None]          = "reset"       // aborts connections of a pod
)

// Operations on the connections that pass through a pod's former node.
const (
	Relays    Op[None, []Relay]  = "relays"
	AddRelays Op[[]Relay, None]  = "add-relays"
	Sever     Op[string, []Flow] = "sever" // resets those through a node; without a pod, for all pods
)

// An Alias leads new connections for an address to a pod that has another one. It has no effect while the two are equal.
type Alias struct {
	Address, Target netip.Addr
	// Range and Reserved are set only for the node to which the network routes Address. Range is that node's pod range.
	Range    netip.Prefix
	Reserved bool
}

// A Redirection has the addresses of a source and its replacement.
type Redirection struct{ From, To netip.Addr }

// A Relay is a former node of a pod, with the connections that need it. It is a stored format.
type Relay struct {
	Node    string     `json:"node"`
	Address netip.Addr `json:"address"`
	Flows   []Flow     `json:"flows"`
	// Watched says that the node has answered a probe, so that its silence means an outage.
	Watched bool `json:"watched"`
}
