// Package nodeagent is the program of the DaemonSet. It installs the daemons on its node, keeps their certificates
// current, and runs them in the node's namespaces. They stay in the pod's cgroup, and end with it.
package nodeagent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/kube/internal/membership"
	"github.com/pagurus-project/pagurus/trust"
)

// The node's directories. They outlive the pod, because migrated pods need the wrapper.
const (
	homeDir      = "/var/lib/pagurus-kube"
	agentDataDir = "/var/lib/pagurus-agent"
	agentSocket  = "/run/pagurus/agent.sock"

	// nodeRoot leads to them from the pod.
	nodeRoot = "/proc/1/root"

	// coordinatorID is the user and group of the coordinator, which needs no privileges.
	coordinatorID = 65413
)

// A Node is the machine that this pod runs on. It needs hostPID, hostNetwork and privileges.
type Node struct {
	Client    client.Client
	Namespace string
	Name      string
	Address   netip.Addr
	// RestartContainerd is the command for that. If it is empty, containerd's configuration is left alone.
	RestartContainerd []string
	Log               *slog.Logger

	ready   atomic.Bool
	daemons map[trust.Role]*daemon
}

// Ready reports whether the coordinators have found that the node can take pods.
func (n *Node) Ready() bool { return n.ready.Load() }

// Run returns when ctx has ended and the daemons have stopped.
func (n *Node) Run(ctx context.Context) error {
	if err := n.install(ctx); err != nil {
		return err
	}
	n.daemons = make(map[trust.Role]*daemon)
	defer func() { // the agent needs a coordinator to end its migrations
		n.daemons[trust.RoleAgent].stop()
		n.daemons[trust.RoleCoordinator].stop()
	}()
	for last := ""; ; {
		pause := 10 * time.Second
		if err := n.sync(ctx); err != nil && ctx.Err() == nil {
			if pause = time.Second; err.Error() != last {
				n.Log.Info("waiting", "reason", err)
			}
			last = err.Error()
		}
		if !wait.Sleep(ctx, pause) {
			return nil
		}
	}
}

func program(role trust.Role) string { return filepath.Join(homeDir, "bin", "migrate-"+string(role)) }

func dirOf(role trust.Role, c *membership.Cluster) string {
	return filepath.Join(homeDir, string(role), c.Generation)
}

// installProgram copies one from the image to a path of the node.
func installProgram(path string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	content, err := os.ReadFile(filepath.Join(filepath.Dir(self), filepath.Base(path)))
	if err == nil {
		err = onNode(func() error { return put(path, content, 0o755, 0) })
	}
	if err != nil {
		return fmt.Errorf("installing %s: %w", path, err)
	}
	return nil
}

func (n *Node) install(ctx context.Context) error {
	if err := cmp.Or(installProgram(program(trust.RoleAgent)), installProgram(program(trust.RoleCoordinator))); err != nil {
		return err
	}
	return onNode(func() error {
		if _, err := os.Stat("/etc/pagurus/agent.toml"); err == nil {
			return errors.New("this node already belongs to a Pagurus cluster (/etc/pagurus/agent.toml); install the chart with external.url, or remove that installation")
		}
		if _, err := output(ctx, program(trust.RoleAgent), "--probe"); err != nil || len(n.RestartContainerd) == 0 {
			return err
		}
		return n.configureContainerd(ctx)
	})
}

// sync runs the daemons that the published cluster asks of this node.
func (n *Node) sync(ctx context.Context) error {
	c, err := membership.Read(ctx, n.Client, n.Namespace)
	if err != nil || len(c.Coordinators) == 0 {
		return cmp.Or(err, errors.New("the controller has not chosen a coordinator yet"))
	}
	for _, role := range []trust.Role{trust.RoleCoordinator, trust.RoleAgent} {
		wanted, dir := role == trust.RoleAgent || c.Has(n.Name), dirOf(role, &c)
		if d := n.daemons[role]; d != nil && (!wanted || d.dir != dir) {
			d.stop()
			delete(n.daemons, role)
		}
		if !wanted {
			continue
		}
		usable, failed := n.configure(ctx, &c, role, dir)
		if err = errors.Join(err, failed); usable && n.daemons[role] == nil {
			n.daemons[role] = startDaemon(role, dir, n.Log)
		}
	}
	if err != nil || n.Ready() {
		return err
	}
	agent, err := api.NewClient(api.Config{Socket: nodeRoot + agentSocket, Patience: time.Second})
	if err != nil {
		return err
	}
	defer agent.Close()
	switch own, err := agent.PodHosts(ctx); { // an agent sees only its own host
	case len(own) == 0:
		return errors.Join(err, errors.New("the coordinators do not know this node yet; the ports 7410-7423 must be open between the nodes"))
	case own[0].Problem != "":
		return errors.New(own[0].Problem)
	}
	n.ready.Store(true)
	return nil
}
