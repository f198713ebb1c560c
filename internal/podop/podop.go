// Package podop defines the operations that a coordinator asks of agents before and after the migration of a
// Kubernetes pod. Every operation may be repeated. A pod is named by its UID. The types are plain data.
package podop

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/conntrack"
)

const (
	// Handler is the name of the RuntimeClass of replacement pods, and of its handler in containerd.
	Handler = "pagurus"
	// Annotation marks a replacement pod, whose entry points must not run. Its value is the source pod's UID.
	Annotation = "pagurus/replaces"
	// TunnelPort is the UDP port of the tunnels between source and replacement pods.
	TunnelPort = 7423
)

// ValidUID reports a pod UID that is safe in the names of files and nftables tables.
var ValidUID = regexp.MustCompile(`^[0-9a-f][0-9a-f-]{0,63}$`).MatchString

// Operations before the migration.
const (
	Ready  Op[None, None]        = "ready"  // fails unless containerd would start a replacement through the wrapper
	Expect Op[[]Container, None] = "expect" // lets a replacement start its placeholders
	Locate Op[None, Location]    = "locate"
	Link   Op[Tunnel, None]      = "link"  // creates one end of the tunnel
	Flows  Op[None, []Flow]      = "flows" // lists the TCP connections that leave a pod
)

// Operations that repoint connections, in order.
const (
	Pending   Op[None, []Plan]              = "pending"   // lists the host's unfinished plans
	Forwarded Op[None, []Flow]              = "forwarded" // lists the connections of a replacement that use the tunnel
	Trace     Op[TraceRequest, []Traced]    = "trace"     // on the source's node
	Claim     Op[[]Flow, []conntrack.Entry] = "claim"     // returns the entries of the flows whose Remote is on this node
	Save      Op[Plan, None]                = "save"      // an empty plan removes the saved one
	Apply     Op[[]Change, None]            = "apply"     // afterwards, both the old and the new path work
	Switch    Op[[]Flow, None]              = "switch"    // takes connections out of the tunnel
	Settle    Op[[]Change, None]            = "settle"    // removes the old path
)

// Operations that end a transfer.
const (
	Close  Op[None, None]   = "close"  // the source stops forwarding new connections
	Unlink Op[None, []Flow] = "unlink" // the replacement resets the connections that still use the tunnel, and removes it
	End    Op[None, None]   = "end"    // ends the empty containers of a source whose migration has committed
	Undo   Op[Role, None]   = "undo"   // removes a pod's tunnel, fence and gates after an abort
)

// Queries about a pod.
const (
	Inspect    Op[None, State] = "inspect"
	LacksToken Op[None, bool]  = "lacks-token" // no process has a service account token in its memory
)

// ofNode are the operations that need no pod.
var ofNode = []string{string(Ready), string(Pending), string(SetAliases), string(Sever)}

// A State is what a node's files say about the migration of a pod.
type State struct {
	Fenced   bool // a migration of this source has begun and has not aborted
	Departed bool // that migration has committed
	Arrived  bool // the processes have resumed in this replacement
}

// None is an absent argument or result.
type None struct{}

// A Role says which of the two pods an operation is for.
type Role struct{ Replacement bool }

// A Container is one of a replacement pod.
type Container struct {
	Name      string
	Completed bool     // an init container, which is replaced by a program that exits
	PostStart []string // the command of its hook, which is skipped
}

// A Location has the addresses of a pod and of its node's agent.
type Location struct{ Pod, Host netip.Addr }

// A Tunnel joins the network namespaces of a source and its replacement.
type Tunnel struct {
	From, To Location
	Key      [16]byte // random; determines the VNI and the MAC addresses
	Source   bool     // the operation is for the source's end, which comes first
	Twin     string   // the other pod, if both are on one node
}

// A Flow is a TCP connection as a pod sees it.
type Flow struct{ Local, Remote netip.AddrPort }

// A TraceRequest asks how a node translates a pod's connections.
type TraceRequest struct {
	Flows []Flow
	New   netip.Addr // the replacement's address; invalid if Relay is not needed
}

// A Traced is the conntrack entry of a connection on the source's node.
type Traced struct {
	conntrack.Entry
	PeerIsPod  bool // WireRemote is a pod of this node
	PeerIsHost bool // WireRemote is the node itself
	// Relay is an unused endpoint of the node, through which the replacement can reach the peer.
	Relay netip.AddrPort
}

// A Change replaces a conntrack entry. Either one may be absent.
type Change struct{ Old, New *conntrack.Entry }

// A Plan repoints connections of a replacement pod. It is a stored format.
type Plan struct {
	Pod     string  `json:"pod"`
	Batches []Batch `json:"batches"`
}

// A Batch has the connections whose peers are reached through one node.
type Batch struct {
	Peer    string              `json:"peer"`
	Flows   []Flow              `json:"flows"`
	Changes map[string][]Change `json:"changes"` // by host
}

// An Op is the name of an operation, with the types of its argument and result.
type Op[In, Out any] string

// A Func carries out encoded operations on one host.
type Func func(ctx context.Context, op, pod string, argument []byte) ([]byte, error)

// Call runs the operation.
func (op Op[In, Out]) Call(ctx context.Context, host Func, pod string, in In) (out Out, err error) {
	data, err := json.Marshal(in)
	if err == nil {
		data, err = host(ctx, string(op), pod, data)
	}
	if err == nil {
		err = json.Unmarshal(data, &out)
	}
	return out, err
}

// Do is Call without the result.
func (op Op[In, Out]) Do(ctx context.Context, host Func, pod string, in In) error {
	_, err := op.Call(ctx, host, pod, in)
	return err
}

// unsupported is all that tells this error of a released agent from others.
const unsupported = "the agent does not support the pod operation"

// IsUnsupported reports the error of an agent that is too old for an operation.
func IsUnsupported(err error) bool { return err != nil && strings.Contains(err.Error(), unsupported) }

// A Mux maps operations to their implementations.
type Mux map[string]Func

// Serve is a [Func].
func (m Mux) Serve(ctx context.Context, op, pod string, argument []byte) ([]byte, error) {
	switch {
	case m[op] == nil:
		return nil, fmt.Errorf("%s %.40q; upgrade it", unsupported, op)
	case !ValidUID(pod) && (pod != "" || !slices.Contains(ofNode, op)):
		return nil, fmt.Errorf("%.70q is not the UID of a pod", pod)
	}
	return m[op](ctx, op, pod, argument)
}

// Query implements an operation. An argument with unknown fields is rejected.
func Query[In, Out any](m Mux, op Op[In, Out], f func(ctx context.Context, pod string, in In) (Out, error)) {
	m[string(op)] = func(ctx context.Context, _, pod string, argument []byte) ([]byte, error) {
		var in In
		decoder := json.NewDecoder(bytes.NewReader(argument))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&in); err != nil {
			return nil, fmt.Errorf("decoding the pod operation %s: %w", op, err)
		}
		out, err := f(ctx, pod, in)
		if err != nil {
			return nil, err
		}
		return json.Marshal(out)
	}
}

// Command is [Query] for an operation without a result.
func Command[In any](m Mux, op Op[In, None], f func(ctx context.Context, pod string, in In) error) {
	Query(m, op, func(ctx context.Context, pod string, in In) (None, error) { return None{}, f(ctx, pod, in) })
}
