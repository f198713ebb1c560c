// Package membership forms a Pagurus cluster from the nodes of a Kubernetes cluster, without manual certificates.
//
// The controller keeps the CA in one Secret, and publishes what nodes need in another. A node asks for its certificates with
// CertificateSigningRequests, in which the API server states the node that the requester's token is bound to.
// Any goroutine may call the package.
package membership

import (
	"context"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

const (
	clusterSecret = "pagurus-cluster"
	clusterKey    = "cluster.json"

	// The coordinator's default ports.
	gossipPort, httpPort = 7410, 7413
)

// A Cluster is what every node knows. It is a stored format.
type Cluster struct {
	CA        []byte `json:"ca"`
	GossipKey []byte `json:"gossip_key"`
	// Generation names the Raft log. A new one begins if most coordinators are lost for good.
	Generation   string        `json:"generation"`
	Coordinators []Coordinator `json:"coordinators"`
	// Founded says that the first coordinator has created the log, so that no other may.
	Founded bool `json:"founded"`
}

// A Coordinator is a node that also runs migrate-coordinator.
type Coordinator struct {
	Node    string     `json:"node"`
	Address netip.Addr `json:"address"`
}

// Has reports whether a node is a coordinator.
func (c *Cluster) Has(node string) bool {
	return slices.ContainsFunc(c.Coordinators, func(k Coordinator) bool { return k.Node == node })
}

// Seeds returns the coordinators' gossip addresses.
func (c *Cluster) Seeds() []string { return c.addresses(gossipPort) }

// ClientFlags connect migratectl to the coordinators, with the certificate that [NewService] has put into a directory.
func (c *Cluster) ClientFlags(dir string) []string {
	f := operatorFiles(dir)
	return []string{"--server", strings.Join(c.addresses(httpPort), ","), "--ca", f.CA, "--cert", f.Cert, "--key", f.Key}
}

func (c *Cluster) addresses(port uint16) (all []string) {
	for _, k := range c.Coordinators {
		all = append(all, netip.AddrPortFrom(k.Address, port).String())
	}
	return all
}

// Read returns the published cluster. It has no coordinators until the controller has chosen one.
func Read(ctx context.Context, kube client.Reader, namespace string) (Cluster, error) {
	c, _, err := read(ctx, kube, namespace)
	return c, err
}

func read(ctx context.Context, kube client.Reader, namespace string) (c Cluster, secret *corev1.Secret, err error) {
	secret = &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: clusterSecret}}
	if err := kube.Get(ctx, client.ObjectKeyFromObject(secret), secret); err != nil || secret.Data[clusterKey] == nil {
		return c, secret, err
	}
	err = json.Unmarshal(secret.Data[clusterKey], &c)
	return c, secret, err
}
