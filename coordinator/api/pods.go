package api

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"
)

// CodePodStep says that an agent has refused a step of a pod's transfer. If it does not answer, the code is CodeUnreachable.
const CodePodStep = "pod-step-failed"

// A PodHost says whether a host can take Kubernetes pods.
type PodHost struct {
	Name    string `json:"name"`
	Problem string `json:"problem,omitempty" doc:"Why it cannot"`
}

// PodHosts lists the live hosts by name.
type PodHosts struct {
	Hosts []PodHost `json:"hosts"`
}

// A PodStep is done before or after the migration of a Kubernetes pod. Each may be repeated.
type PodStep string

// The steps, in order. The migration itself comes between PodLink and PodRepoint.
const (
	PodSurvey  PodStep = "survey"  // changes nothing; needs only the source
	PodExpect  PodStep = "expect"  // lets the replacement start placeholders
	PodLink    PodStep = "link"    // joins the two pods by a tunnel
	PodRepoint PodStep = "repoint" // takes connections out of the tunnel
	PodClose   PodStep = "close"   // stops forwarding new connections, and repoints again
	PodUnlink  PodStep = "unlink"  // removes the tunnel, and resets its connections
	PodEnd     PodStep = "end"     // ends the source's empty containers
	PodUndo    PodStep = "undo"    // after an abort: restores the source
	PodForget  PodStep = "forget"  // after an abort: removes the deleted replacement's files
)

// The steps for the pod's former addresses and nodes, and the queries. A daemon that is too old for one answers with CodeInvalid.
const (
	PodRetain  PodStep = "retain"  // lets the replacement use Former as its own addresses
	PodReserve PodStep = "reserve" // keeps FromAddress from other pods; sets Unreserved
	PodDisown  PodStep = "disown"  // resets the replacement's connections whose peers know it by FromAddress
	PodSever   PodStep = "sever"   // resets the replacement's connections that need the source's node
	PodVacate  PodStep = "vacate"  // does that for all pods that have left the node
	PodToken   PodStep = "token"   // sets LacksToken
	PodInspect PodStep = "inspect" // sets Fenced, Departed and Arrived, for the pod in FromPod
)

// A PodTransfer names a Kubernetes pod and its replacement.
type PodTransfer struct {
	From        string         `json:"from" minLength:"1" maxLength:"63" doc:"Source host"`
	FromPod     string         `json:"from_pod" pattern:"^[0-9a-f-]{1,64}$" example:"6f1c2a9e-3b7d-4c58-9e21-0a4d5b6c7e8f" doc:"UID of the source pod"`
	FromAddress netip.Addr     `json:"from_address,omitzero" doc:"Address of the source pod, in case its sandbox is gone"`
	To          string         `json:"to,omitempty" maxLength:"63" doc:"Destination host"`
	ToPod       string         `json:"to_pod,omitempty" pattern:"^[0-9a-f-]{1,64}$" doc:"UID of the replacement pod"`
	Containers  []PodContainer `json:"containers,omitempty" doc:"Containers of the replacement, for the step expect"`
	Former      []netip.Addr   `json:"former,omitempty" doc:"Former addresses of the replacement, for the step retain"`
}

// A PodContainer is one of a replacement pod.
type PodContainer struct {
	Name      string   `json:"name" maxLength:"63"`
	Completed bool     `json:"completed,omitempty" doc:"An init container that must not run again"`
	PostStart []string `json:"post_start,omitempty" doc:"Command of a hook that must not run again"`
}

// PodConnections is the result of a step: mainly the TCP connections that it has found to depend on the source's node.
type PodConnections struct {
	Relayed  []string `json:"relayed,omitempty" doc:"Connections that last as long as the source's node is up"`
	Stranded []string `json:"stranded,omitempty" doc:"Connections that cannot be repointed, and end with the source pod"`
	Reset    []string `json:"reset,omitempty" doc:"Connections that the step has reset"`

	Unreserved string `json:"unreserved,omitempty" doc:"Why the address cannot be reserved"`
	LacksToken bool   `json:"lacks_token,omitempty" doc:"No process of the replacement has a service account token in its memory"`
	Fenced     bool   `json:"fenced,omitempty" doc:"A migration out of the pod has begun and has not aborted"`
	Departed   bool   `json:"departed,omitempty" doc:"That migration has committed"`
	Arrived    bool   `json:"arrived,omitempty" doc:"Processes have migrated into the pod"`
}

// A PodAlias is an address that leads to a Kubernetes pod which has another one.
type PodAlias struct {
	Address netip.Addr   `json:"address"`
	Target  netip.Addr   `json:"target" doc:"The pod's own address; the alias itself if it is only reserved"`
	Host    string       `json:"host" doc:"The host that keeps the alias from other pods"`
	Range   netip.Prefix `json:"range,omitzero" doc:"The pod range of that host"`
}

// PodAliases are all that a cluster has.
type PodAliases struct {
	Aliases []PodAlias `json:"aliases,omitempty"`
}

// PodAliasResult says what has become of PodAliases.
type PodAliasResult struct {
	Lost   []netip.Addr `json:"lost,omitempty" doc:"Addresses that are no longer reserved"`
	Failed []PodHost    `json:"failed,omitempty" doc:"Live hosts that keep their previous aliases"`
	Absent []string     `json:"absent,omitempty" doc:"Hosts that keep them because their agent is down"`
}

// SetPodAliases replaces the aliases of all live hosts. It is meant for migrate-kube.
func (c *Client) SetPodAliases(ctx context.Context, all []PodAlias) (PodAliasResult, error) {
	return do[PodAliasResult](ctx, c, http.MethodPut, "/v1/pod-aliases", PodAliases{all})
}

// PodHosts asks all live hosts whether they can take Kubernetes pods.
func (c *Client) PodHosts(ctx context.Context) ([]PodHost, error) {
	list, err := do[PodHosts](ctx, c, http.MethodGet, "/v1/pod-hosts", nil)
	return list.Hosts, err
}

// StepPod carries out a step of a pod's transfer. It is meant for migrate-kube.
func (c *Client) StepPod(ctx context.Context, step PodStep, t PodTransfer) (PodConnections, error) {
	return do[PodConnections](ctx, c, http.MethodPost, "/v1/pod-transfers/"+url.PathEscape(string(step)), t)
}
