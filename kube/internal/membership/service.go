package membership

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/trust"
)

const (
	syncEvery = 2 * time.Second
	// reviewEvery is how often the nodes are listed once the cluster runs.
	reviewEvery = 20 * time.Second
	// quorumSize is the number of coordinators, given enough nodes.
	quorumSize = 3
)

// A Service chooses the coordinators and signs certificates. Only the leading controller starts it.
type Service struct {
	kube      client.Client
	namespace string
	authority *Authority
	eligible  labels.Selector
	tls       *tls.Config

	reviewed time.Time
	servers  []string
	client   atomic.Pointer[api.Client]
}

// NewService keeps the controller's certificate in dir. eligible selects the nodes that may be coordinators.
func NewService(kube client.Client, namespace string, a *Authority, eligible labels.Selector, dir string) (*Service, error) {
	config, err := a.operator(dir)
	return &Service{kube: kube, namespace: namespace, authority: a, eligible: eligible, tls: config}, err
}

// Coordinators returns a client for the current ones.
func (s *Service) Coordinators() (*api.Client, error) {
	if c := s.client.Load(); c != nil {
		return c, nil
	}
	return nil, errors.New("no node runs a coordinator yet")
}

// Start runs until ctx ends.
func (s *Service) Start(ctx context.Context) error {
	for running := true; running; running = wait.Sleep(ctx, syncEvery) {
		if err := s.sync(ctx); err != nil && ctx.Err() == nil {
			ctrl.Log.Info("cannot update the Pagurus cluster; retrying", "error", err.Error())
		}
	}
	return nil
}

func (s *Service) sync(ctx context.Context) error {
	c, secret, err := read(ctx, s.kube, s.namespace)
	if err != nil {
		return err
	}
	if !bytes.Equal(c.CA, s.authority.CA.CertificatePEM()) {
		c = Cluster{CA: s.authority.CA.CertificatePEM()}
	}
	if servers := c.addresses(httpPort); len(servers) > 0 && !slices.Equal(servers, s.servers) {
		coordinators, err := api.NewClient(api.Config{Servers: servers, TLS: s.tls, Patience: time.Second})
		if err != nil {
			return err
		}
		s.servers = servers
		s.client.Store(coordinators)
	}
	signed := s.signAll(ctx, &c)
	if c.Founded && time.Since(s.reviewed) < reviewEvery {
		return signed
	}
	s.reviewed = time.Now()
	reviewed := s.review(ctx, &c)
	data, err := json.Marshal(c)
	if err == nil && !bytes.Equal(data, secret.Data[clusterKey]) {
		secret.Data = map[string][]byte{clusterKey: data}
		err = s.kube.Update(ctx, secret)
	}
	return errors.Join(signed, reviewed, err)
}

// review replaces the coordinators whose nodes were deleted, and adds more once the first one runs.
func (s *Service) review(ctx context.Context, c *Cluster) error {
	exists, candidates, err := s.nodes(ctx)
	if err != nil {
		return err
	}
	left := slices.DeleteFunc(slices.Clone(c.Coordinators), func(k Coordinator) bool { return !exists[k.Node] })
	if 2*len(left) <= len(c.Coordinators) {
		if len(candidates) == 0 {
			return errors.New("no eligible node runs a pod of the DaemonSet")
		}
		*c = Cluster{CA: c.CA, GossipKey: trust.NewGossipKey(), Generation: strings.ToLower(rand.Text()[:10]), Coordinators: candidates[:1]}
		return nil
	}
	for _, k := range candidates { // a node may come back with another address
		if at := slices.IndexFunc(c.Coordinators, func(old Coordinator) bool { return old.Node == k.Node }); at >= 0 {
			c.Coordinators[at] = k
		}
	}
	coordinators := s.client.Load()
	if _, err := coordinators.Servers(ctx); err != nil {
		return err
	}
	c.Founded = true
	wanted := choose(c.Coordinators, exists, candidates)
	for _, k := range slices.Backward(c.Coordinators) {
		if slices.Contains(wanted, k) {
			continue
		}
		_, err := coordinators.RemoveServer(ctx, k.Node)
		if problem, ok := errors.AsType[*api.Error](err); err != nil && (!ok || problem.Code != api.CodeNotFound) {
			return err
		}
	}
	c.Coordinators = wanted
	return nil
}

// choose keeps the coordinators whose nodes exist. It adds candidates only if that makes a quorum that survives a failure.
func choose(current []Coordinator, exists map[string]bool, candidates []Coordinator) []Coordinator {
	kept := slices.DeleteFunc(slices.Clone(current), func(k Coordinator) bool { return !exists[k.Node] })
	all := slices.Concat(kept, slices.DeleteFunc(slices.Clone(candidates), func(k Coordinator) bool { return slices.Contains(kept, k) }))
	if len(all) < quorumSize {
		return kept
	}
	return all[:quorumSize]
}

// nodes returns the names of all nodes, and those that could be coordinators. Control-plane nodes come first, as they are rarely drained.
func (s *Service) nodes(ctx context.Context) (exists map[string]bool, candidates []Coordinator, err error) {
	var pods corev1.PodList
	nodes := &metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "NodeList"}}
	if err := cmp.Or(s.kube.List(ctx, nodes), s.kube.List(ctx, &pods, client.InNamespace(s.namespace), client.MatchingFields{"spec.serviceAccountName": nodeAccount})); err != nil {
		return nil, nil, err
	}
	exists, addresses := make(map[string]bool), make(map[string]netip.Addr)
	for _, pod := range pods.Items {
		if a, err := netip.ParseAddr(pod.Status.HostIP); err == nil && pod.DeletionTimestamp == nil {
			addresses[pod.Spec.NodeName] = a
		}
	}
	var workers []Coordinator
	for _, n := range nodes.Items {
		exists[n.Name] = true
		switch k := (Coordinator{n.Name, addresses[n.Name]}); {
		case !k.Address.IsValid() || !s.eligible.Matches(labels.Set(n.Labels)):
		case metav1.HasLabel(n.ObjectMeta, "node-role.kubernetes.io/control-plane"):
			candidates = append(candidates, k)
		default:
			workers = append(workers, k)
		}
	}
	return exists, append(candidates, workers...), nil
}
