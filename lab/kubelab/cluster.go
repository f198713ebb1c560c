// Package kubelab runs a Kubernetes cluster in a lab of the plain profile, from the real programs in PATH.
//
// Every host is a node, with containerd and the bridge network plugin. The last one also runs the control plane, and has its
// taint. Resource limits are not enforced. The hosts get private copies of /etc, /usr/local/sbin,
// /var/lib and /var/log, so the cluster changes nothing outside the lab. Any goroutine may use a [Cluster].
package kubelab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/lab"
)

const (
	// Image has BusyBox and the programs in [Options]. It is also the sandbox image.
	Image = "localhost/test:1"
	// Home is each node's directory, and KubeletDir that of its kubelet.
	Home       = "/srv/local/kube"
	KubeletDir = Home + "/kubelet"
	// RestartContainerd is a program on each node that does so.
	RestartContainerd = Home + "/restart-containerd"
	// ContainerdSocket is that of each node.
	ContainerdSocket = "/run/containerd/containerd.sock"

	podNetwork, serviceNetwork = "10.244.0.0/16", "10.96.0.0/24"
	cniDir                     = "/usr/lib/cni"
)

// Programs must be in PATH. BusyBox must be linked statically.
var Programs = []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy", "kubectl", "containerd", "ctr", "runc", "ip", "nft", "iptables", "busybox", "jq", cniDir + "/bridge"}

// Options describe a cluster.
type Options struct {
	Programs  []string // to add to /bin of the image, with their libraries
	Files     []string // likewise, but at their own paths; a directory is added whole
	Images    []string // further archives to import on every node
	ProxyMode string   // of kube-proxy: iptables, which is the default, or nftables
	// Flannel replaces the routes between the nodes by its overlay, enforces network policies, and runs CoreDNS beside the control plane.
	Flannel bool
	// LocalPath runs the [Provisioner], for the default StorageClass local-path.
	LocalPath bool
	// Wrapper is that of the lab's agents. If it is empty, containerd does not know Pagurus.
	Wrapper string
}

// AgentWrapper is [Options.Wrapper] for a lab with daemons.
const AgentWrapper = "/run/pagurus/data/workloads/runc"

// A Cluster ends with its lab.
type Cluster struct {
	// ControlPlane has the lab daemons etcd, kube-apiserver, kube-controller-manager and kube-scheduler. Each node has kubelet and kube-proxy.
	ControlPlane *lab.Host

	nodes   []*lab.Host
	options Options
	dir     string
}

func (c *Cluster) file(name string) string { return filepath.Join(c.dir, name) }

// Kubeconfig is the administrator's. It works on any host of the lab.
func (c *Cluster) Kubeconfig() string { return c.file("admin.conf") }

// Run runs a program on the control plane's host, with the administrator's kubeconfig.
func (c *Cluster) Run(ctx context.Context, args ...string) (string, error) {
	return c.ControlPlane.Exec(ctx, append([]string{"env", "KUBECONFIG=" + c.Kubeconfig(), "HOME=" + Home, "NO_PROXY=*"}, args...)...)
}

// Up returns when pods can be scheduled.
func Up(ctx context.Context, l *lab.Lab, o Options) (*Cluster, error) {
	nodes, programs := l.Hosts(), Programs
	if o.Flannel {
		programs = slices.Concat(programs, FlannelPrograms)
	}
	if o.LocalPath {
		programs = append(slices.Clip(programs), Provisioner)
	}
	for _, name := range programs {
		if _, err := exec.LookPath(name); err != nil {
			return nil, fmt.Errorf("%w; run \"make deps\", and add /opt/pagurus-test/bin to PATH", err)
		}
	}
	switch o.ProxyMode = cmp.Or(o.ProxyMode, "iptables"); {
	case len(nodes) < 3 || l.Profile() != lab.ProfilePlain:
		return nil, errors.New("a Kubernetes cluster needs a lab of the plain profile with at least 3 hosts")
	case o.ProxyMode != "iptables" && o.ProxyMode != "nftables":
		return nil, fmt.Errorf("invalid proxy mode %q: must be iptables or nftables", o.ProxyMode)
	}
	c := &Cluster{ControlPlane: nodes[len(nodes)-1], nodes: nodes, options: o, dir: filepath.Join(l.Dir(), "kube")}
	if err := os.Mkdir(c.dir, 0o700); errors.Is(err, fs.ErrExist) {
		return nil, fmt.Errorf("lab %s already has a cluster, with the kubeconfig %s", l.ID(), c.Kubeconfig())
	}
	if err := errors.Join(c.findImages(), c.writeCredentials(), c.writeImage()); err != nil {
		return nil, errors.Join(err, os.RemoveAll(c.dir))
	}
	starting, ctx := errgroup.WithContext(ctx)
	controlPlane := sync.OnceValue(func() error { return c.startControlPlane(ctx) })
	for _, h := range nodes {
		if err := c.prepareHost(ctx, h); err != nil {
			return nil, err
		}
	}
	starting.Go(controlPlane)
	for _, h := range nodes {
		starting.Go(func() error {
			if err := cmp.Or(c.startRuntime(ctx, h), controlPlane()); err != nil {
				return err
			}
			return c.startNode(ctx, h)
		})
	}
	return c, starting.Wait()
}

// daemon starts a program that the host restarts when it is killed.
func daemon(ctx context.Context, h *lab.Host, name string, args ...string) error {
	return h.Daemon(name).Run(ctx, append([]string{"env", "PATH=" + os.Getenv("PATH"), "NO_PROXY=*", "NODE_NAME=" + h.Name(), name}, args...)...)
}

// await repeats a kubectl command until it succeeds.
func (c *Cluster) await(ctx context.Context, args ...string) error {
	for {
		_, err := c.Run(ctx, append([]string{"kubectl"}, args...)...)
		if err == nil || !wait.Sleep(ctx, time.Second) {
			return err
		}
	}
}

func (c *Cluster) startControlPlane(ctx context.Context) error {
	h, address, cert, key := c.ControlPlane, c.ControlPlane.Address().String(), c.file("lab.pem"), c.file("lab.key")
	err := errors.Join(
		daemon(ctx, h, "etcd", "--data-dir", Home+"/etcd", "--unsafe-no-fsync", "--log-level=warn"),
		daemon(ctx, h, "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address", address, "--advertise-address", address,
			"--tls-cert-file", cert, "--tls-private-key-file", key, "--kubelet-client-certificate", cert, "--kubelet-client-key", key,
			"--kubelet-preferred-address-types=InternalIP", "--token-auth-file", c.file("tokens.csv"), "--authorization-mode=Node,RBAC",
			"--enable-admission-plugins=NodeRestriction,OwnerReferencesPermissionEnforcement", "--allow-privileged", "--service-cluster-ip-range", serviceNetwork,
			"--service-account-issuer", c.server(), "--service-account-key-file", cert, "--service-account-signing-key-file", key))
	if err == nil {
		err = c.await(ctx, "get", "--raw=/readyz")
	}
	if err != nil {
		return err
	}
	return errors.Join(
		c.startStorage(ctx),
		daemon(ctx, h, "kube-controller-manager", "--kubeconfig", c.file("controllers.conf"), "--leader-elect=false", "--secure-port=0", "--kube-api-qps=200",
			"--use-service-account-credentials", "--root-ca-file", cert, "--flex-volume-plugin-dir", Home+"/flex"),
		daemon(ctx, h, "kube-scheduler", "--kubeconfig", c.file("scheduler.conf"), "--leader-elect=false", "--secure-port=0"))
}
