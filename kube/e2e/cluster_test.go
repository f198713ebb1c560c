package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/go-logr/logr"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/tools/clientcmd"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/controller"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/lab/kubelab"
)

const (
	nodeA, nodeB, nodeC = "host-a", "host-b", "host-c" // the last one has the control plane
	system              = "pagurus-system"
	external            = "external.url=https://10.77.0.3:9443"
	controllerState     = "/run/pagurus-kube"
)

// root is the checkout, and bin has the programs and the image.
var root, bin string

func TestMain(m *testing.M) {
	lab.Main()
	ctrl.SetLogger(logr.Discard())
	defer func() { os.RemoveAll(bin) }()
	m.Run()
}

var build = sync.OnceValue(func() (err error) {
	if root, err = filepath.Abs("../.."); err != nil {
		return err
	}
	if bin, err = os.MkdirTemp("", "pagurus-bin-"); err != nil {
		return err
	}
	script := `make image DIST="$0" && cp "$0"/image/usr/bin/* "$0" && go build -C kube -o "$0" ./e2e/checker ./e2e/rewriter`
	cmd := exec.Command("sh", "-c", script, bin)
	cmd.Dir, cmd.Env = root, append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("building: %w\n%s", err, out)
	}
	return errors.Join(v1alpha1.AddToScheme(scheme.Scheme), os.Setenv("PATH", bin+":"+os.Getenv("PATH")+":/opt/pagurus-test/bin"))
})

// A cluster is a lab with Kubernetes, as one test sees it.
type cluster struct {
	*kubelab.Cluster
	t         testing.TB
	bed       *testbed.Bed
	kube      client.WithWatch
	namespace string
}

func (c *cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// ctx is for one command. It also works in a cleanup function.
func (c *cluster) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), testenv.Timeout)
	c.t.Cleanup(cancel)
	return ctx
}

func prerequisites(t testing.TB) {
	testenv.Long(t)
	testenv.Root(t)
	if err := build(); err != nil {
		t.Fatal(err)
	}
	for _, name := range slices.Concat([]string{"helm", "redis-server", kubelab.Provisioner}, kubelab.Programs, kubelab.FlannelPrograms) {
		testenv.Tool(t, name)
	}
}

// bareCluster has the lab's own daemons only if the options name their wrapper.
func bareCluster(t testing.TB, hosts int, o kubelab.Options) *cluster {
	prerequisites(t)
	c := &cluster{t: t, namespace: "default"}
	l, err := lab.Up(c.ctx(), lab.Options{Bin: bin, Hosts: hosts, NoDaemons: o.Wrapper == ""})
	c.check(err)
	c.bed = &testbed.Bed{Lab: l, Bin: bin}
	t.Cleanup(func() {
		if t.Failed() {
			c.saveLogs()
		}
		c.check(l.Down(c.ctx()))
	})
	o.Programs = append(o.Programs, "redis-server", "redis-cli", "checker", "rewriter")
	c.Cluster, err = kubelab.Up(c.ctx(), l, o)
	c.check(err)
	config, err := clientcmd.BuildConfigFromFlags("", c.Kubeconfig())
	c.check(err)
	config.QPS, config.Proxy = -1, func(*http.Request) (*url.URL, error) { return nil, nil }
	config.Dial = func(_ context.Context, network, address string) (conn net.Conn, err error) {
		err = c.bed.Within(c.ControlPlane.Name(), func() (err error) { conn, err = net.Dial(network, address); return err })
		return conn, err
	}
	c.kube, err = client.NewWithWatch(config, client.Options{})
	c.check(err)
	return c
}

// newCluster has Pagurus on its hosts, where a test can kill each daemon. The controller has only the chart's permissions.
func newCluster(t testing.TB) *cluster {
	c := bareCluster(t, 3, kubelab.Options{Wrapper: kubelab.AgentWrapper, LocalPath: true})
	kubeconfig := c.installExternal()
	c.check(c.controller().Run(c.ctx(), bin+"/migrate-kube", "controller", "--kubeconfig", kubeconfig, "-n", system, "--socket", lab.AgentSocket, "--linger=0s", "--leader-elect=false"))
	c.awaitWebhook()
	return c
}

// installExternal returns the controller's kubeconfig.
func (c *cluster) installExternal() string {
	c.install(external, "volumes.enabled=true")
	kubeconfig, err := c.WriteKubeconfig("pagurus", c.kubectl("create", "token", "-n", system, "pagurus-controller", "--duration=24h"))
	c.check(err)
	return kubeconfig
}

func (c *cluster) awaitWebhook() {
	c.await("the webhook", func() bool { return c.on(nodeC, "ss", "-Hlnt", "sport = 9443") != "" })
}

func (c *cluster) install(values ...string) {
	_, err := c.Run(c.ctx(), "helm", "upgrade", "--install", "pagurus", root+"/deploy/helm/pagurus", "-n", system, "--create-namespace", "--wait", "--set", strings.Join(values, ","))
	c.check(err)
}

func (c *cluster) saveLogs() {
	dir, err := os.MkdirTemp("", "pagurus-e2e-logs-")
	c.check(err)
	for _, h := range c.bed.Lab.Hosts() {
		_, _ = h.Exec(c.ctx(), "sh", "-c", `cp -r /var/log/pods "$0"; cp "$1"/*.log "$0"`, dir+"/"+h.Name(), filepath.Dir(h.Daemon("kubelet").Log())) // as much as there is
	}
	c.t.Log("the logs are in", dir)
}

// run runs a subtest in a namespace of its own.
func (c *cluster) run(name string, f func(c *cluster)) {
	c.t.(*testing.T).Run(name, func(t *testing.T) {
		sub := *c
		sub.t, sub.namespace = t, strings.ToLower(strings.NewReplacer("/", "-", " ", "-").Replace(name))
		sub.kubectl("create", "namespace", sub.namespace)
		_, bind, _ := strings.Cut(controller.BindHint(system, sub.namespace), "run: ")
		sub.sh(bind)
		sub.kubectl("wait", "--for=create", "serviceaccount/default")
		t.Cleanup(func() {
			if t.Failed() {
				t.Log("\n" + sub.kubectl("get", "pods,podmigrations", "-o", "wide") + "\n" + sub.kubectl("events", "--types=Warning"))
			}
			sub.kubectl("delete", "deployments,statefulsets,jobs,services,podmigrations,pods", "--all", "--now", "--wait=false")
			sub.await("the pods to end", func() bool { return len(sub.pods("")) == 0 })
		})
		f(&sub)
	})
}

func (c *cluster) host(name string) *lab.Host {
	h, err := c.bed.Lab.Host(name)
	c.check(err)
	return h
}

func (c *cluster) controller() *lab.Daemon { return c.ControlPlane.Daemon("migrate-kube") }

// on runs a command on a host.
func (c *cluster) on(host string, args ...string) string {
	c.t.Helper()
	out, err := c.host(host).Exec(c.ctx(), args...)
	c.check(err)
	return strings.TrimSpace(out)
}

// try runs a command as the administrator, and returns all its output.
func (c *cluster) try(args ...string) (out string, code int) {
	c.t.Helper()
	out, err := c.Run(c.ctx(), append([]string{"sh", "-c", `"$@" 2>&1`, "sh"}, args...)...)
	if exit, ok := errors.AsType[*lab.ExitError](err); ok {
		code, err = exit.Status, nil
	}
	c.check(err)
	return strings.TrimSpace(out), code
}

// expect fails unless a command has an exit code and prints some texts.
func (c *cluster) expect(code int, args []string, texts ...string) string {
	c.t.Helper()
	out, got := c.try(args...)
	if got != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out, text) }) {
		c.t.Fatalf("%q exited with %d, want %d and %q:\n%s", args, got, code, texts, out)
	}
	return out
}

func (c *cluster) sh(script string) string {
	c.t.Helper()
	return c.expect(0, []string{"sh", "-ec", script})
}

func (c *cluster) kubectl(args ...string) string {
	c.t.Helper()
	out, err := c.Run(c.ctx(), append([]string{"kubectl", "-n", c.namespace}, args...)...) // without the warnings of its WebSocket client
	c.check(err)
	return strings.TrimSpace(out)
}

func (c *cluster) await(what string, done func() bool) {
	c.t.Helper()
	c.check(testbed.Await(c.ctx(), what, func() (bool, error) { return done(), nil }))
}

func (c *cluster) equal(what string, got, want any) {
	c.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		c.t.Errorf("%s: got %v, want %v", what, got, want)
	}
}
