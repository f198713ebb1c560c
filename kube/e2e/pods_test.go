package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/lab/kubelab"
)

// deploy applies files of testdata, and waits until their pods are ready on nodeA. Each has the label app=NAME.
func (c *cluster) deploy(file string, apps ...string) {
	c.t.Helper()
	c.kubectl("cordon", nodeB)
	c.kubectl("apply", "-f", root+"/kube/e2e/testdata/"+file+".yaml")
	for _, app := range apps {
		c.awaitReady(app)
	}
	c.kubectl("uncordon", nodeB)
}

// create starts a bare pod on a node.
func (c *cluster) create(name, node string, change func(*corev1.PodSpec), command ...string) *corev1.Pod {
	c.t.Helper()
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: c.namespace, Name: name, Labels: map[string]string{"app": name}},
		Spec:       corev1.PodSpec{NodeName: node, TerminationGracePeriodSeconds: new(int64(1)), Containers: []corev1.Container{{Name: name, Image: kubelab.Image, Command: command}}},
	}
	if change != nil {
		change(&pod.Spec)
	}
	c.check(c.kube.Create(c.ctx(), pod))
	return c.awaitReady(name)
}

// pods lists those of an app, or all. It waits out a restart of the API server.
func (c *cluster) pods(app string) []corev1.Pod {
	var list corev1.PodList
	c.await("the API server", func() bool { return c.kube.List(c.ctx(), &list, client.InNamespace(c.namespace)) == nil })
	return slices.DeleteFunc(list.Items, func(p corev1.Pod) bool { return app != "" && p.Labels["app"] != app })
}

func (c *cluster) pod(app string) *corev1.Pod {
	c.t.Helper()
	all := c.pods(app)
	if len(all) != 1 {
		c.t.Fatalf("%s has %d pods, want 1", app, len(all))
	}
	return &all[0]
}

func (c *cluster) awaitReady(app string) *corev1.Pod {
	c.t.Helper()
	c.await("one ready pod of "+app, func() bool {
		all := c.pods(app)
		return len(all) == 1 && podspec.Ready(&all[0]) && all[0].DeletionTimestamp == nil
	})
	return c.pod(app)
}

// exec runs a script in the first container of an app.
func (c *cluster) exec(app, script string) string {
	c.t.Helper()
	pod := c.pod(app)
	return c.kubectl("exec", pod.Name, "-c", pod.Spec.Containers[0].Name, "--", "sh", "-ec", script)
}

// runID changes when Redis restarts.
func (c *cluster) runID(app string) string { return c.exec(app, "redis-cli info server | grep run_id") }

// service returns the ClusterIP of Redis with its port, and its NodePort.
func (c *cluster) service(name string) (address string, nodePort int32) {
	var s corev1.Service
	c.check(c.kube.Get(c.ctx(), client.ObjectKey{Namespace: c.namespace, Name: name}, &s))
	return s.Spec.ClusterIP + ":6379", s.Spec.Ports[0].NodePort
}

func (c *cluster) migratectl(verb, pod string, flags ...string) []string {
	return append([]string{"migratectl", verb, "--pod", c.namespace + "/" + pod}, flags...)
}

// move migrates an app's pod, and returns the report.
func (c *cluster) move(app, to string, flags ...string) string {
	c.t.Helper()
	out := c.expect(0, c.migratectl("move", c.pod(app).Name, append(flags, "--to", to)...), "of downtime")
	c.t.Log(out[strings.LastIndex(out, "\n")+1:])
	c.equal("the node of "+app, c.pod(app).Spec.NodeName, to)
	return out
}

// start begins to migrate an app's pod to the other worker.
func (c *cluster) start(app string, spec v1alpha1.Spec) *v1alpha1.PodMigration {
	m := &v1alpha1.PodMigration{ObjectMeta: metav1.ObjectMeta{Namespace: c.namespace, GenerateName: app + "-"}, Spec: spec}
	m.Spec.PodName = c.pod(app).Name
	c.check(c.kube.Create(c.ctx(), m))
	return m
}

func (c *cluster) refresh(m *v1alpha1.PodMigration) *v1alpha1.Status {
	c.await("the API server", func() bool { return c.kube.Get(c.ctx(), client.ObjectKeyFromObject(m), m) == nil })
	return &m.Status
}

// awaitPhase waits for one of some phases, and fails at any other end.
func (c *cluster) awaitPhase(m *v1alpha1.PodMigration, phases ...v1alpha1.Phase) {
	c.t.Helper()
	c.await(fmt.Sprint(phases), func() bool { return c.refresh(m).Phase.Final() || slices.Contains(phases, m.Status.Phase) })
	if c.t.Logf("%s: %s", m.Status.Phase, m.Status.Message); !slices.Contains(phases, m.Status.Phase) {
		c.t.Fatalf("want %v", phases)
	}
}

func (c *cluster) noRestarts() {
	c.t.Helper()
	for _, pod := range c.pods("") {
		for _, s := range podspec.Statuses(&pod) {
			if s.RestartCount > 0 || s.State.Terminated != nil && s.State.Terminated.ExitCode != 0 {
				log, _ := c.try("kubectl", "-n", c.namespace, "logs", "--tail=3", fmt.Sprint("--previous=", s.RestartCount > 0), pod.Name, "-c", s.Name)
				c.t.Fatalf("container %s of pod %s has failed:\n%s", s.Name, pod.Name, log)
			}
		}
	}
}

// observe calls f for each change of some objects, until stop is called.
func (c *cluster) observe(list client.ObjectList, f func(any), options ...client.ListOption) (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var watching sync.WaitGroup
	watching.Go(func() {
		for running := true; running; running = wait.Sleep(ctx, 100*time.Millisecond) { // the API server may be killed
			if w, err := c.kube.Watch(ctx, list, append(options, client.InNamespace(c.namespace))...); err == nil {
				for event := range w.ResultChan() {
					f(event.Object)
				}
			}
		}
	})
	c.t.Cleanup(watching.Wait)
	return func() { cancel(); watching.Wait() }
}

// guard fails the test if an owner creates a pod, or if a Service has no ready endpoint.
func (c *cluster) guard(services ...string) (stop func()) {
	known := c.pods("")
	stopPods := c.observe(new(corev1.PodList), func(object any) {
		if p, ok := object.(*corev1.Pod); ok && p.Spec.RuntimeClassName == nil && !slices.ContainsFunc(known, func(k corev1.Pod) bool { return k.UID == p.UID }) {
			c.t.Errorf("the owner has created pod %s", p.Name)
		}
	})
	stopEndpoints := c.observe(new(discoveryv1.EndpointSliceList), func(object any) {
		s, ok := object.(*discoveryv1.EndpointSlice)
		if ok && slices.Contains(services, s.Labels[discoveryv1.LabelServiceName]) && !slices.ContainsFunc(s.Endpoints, func(e discoveryv1.Endpoint) bool { return *e.Conditions.Ready }) {
			c.t.Errorf("%s has no ready endpoint", s.Name)
		}
	})
	return func() { stopPods(); stopEndpoints() }
}

// nothingLeft waits until no node has anything of a migration in progress.
func (c *cluster) nothingLeft() {
	c.t.Helper()
	const script = `nft list tables | grep pagurus-repoint; ss -Hlnu 'sport = 7423'; conntrack -L -w 28775 2>/dev/null
		ls -d ` + kubelab.KubeletDir + `/pods/*/etc-hosts.pagurus /run/pagurus/data/workloads/gates/* /run/pagurus/data/workloads/pods/*/repointing 2>/dev/null
		for pod in /run/pagurus/data/workloads/pods/*/; do [ ! -d $pod ] || [ -e $pod/arrived ] || echo $pod; done
		for ns in $(ls /run/netns 2>/dev/null); do nsenter --net=/run/netns/$ns sh -c 'nft list tables; ip link; ip rule' | grep -E 'pagurus-(pod|hold)|pgh0|fwmark'; done
		pgrep -l '^pagurus-(away|shell)'; true`
	for _, h := range c.bed.Lab.Hosts() {
		var left string
		if testbed.Await(c.ctx(), "", func() (bool, error) { left = c.on(h.Name(), "sh", "-c", script); return left == "", nil }) != nil {
			c.t.Fatalf("%s still has:\n%s", h.Name(), left)
		}
	}
}

// copies counts the processes of a name on all nodes.
func (c *cluster) copies(name string) (n int) {
	for _, h := range c.bed.Lab.Hosts() {
		n += len(strings.Fields(c.on(h.Name(), "sh", "-c", "pgrep -x "+name+"; true")))
	}
	return n
}

// A checker is that program. It returns its last line.
type checker func() string

func (c *cluster) checkerOnHost(host string, args ...string) checker {
	c.t.Helper()
	return c.lastLineOf(host, append([]string{"$BIN/checker"}, args...)...)
}

// lastLineOf starts a program that prints what checker does.
func (c *cluster) lastLineOf(host string, args ...string) checker {
	c.t.Helper()
	p, err := c.bed.Start(c.ctx(), host, args...)
	c.check(err)
	c.t.Cleanup(func() {
		if p.Alive() {
			_ = c.host(host).Kill(c.ctx(), p.PID, syscall.SIGKILL) // it may just have ended
		}
	})
	return func() string { out := strings.TrimSpace(p.Output()); return out[strings.LastIndex(out, "\n")+1:] }
}

func (c *cluster) checkerInPod(name, node string, args ...string) checker {
	c.t.Helper()
	c.create(name, node, nil, append([]string{"checker"}, args...)...)
	last := c.logOf(name, name)
	c.progress(last)
	return last
}

func (c *cluster) logOf(app, container string) checker {
	return func() string { c.noRestarts(); return c.kubectl("logs", "--tail=1", c.pod(app).Name, "-c", container) }
}

// progress waits until every connection of the checkers has had another correct answer.
func (c *cluster) progress(all ...checker) {
	c.t.Helper()
	for i, last := range all {
		round := func() (n int) {
			if line := last(); line != "" {
				if _, err := fmt.Sscanf(line, "ready %d", &n); err != nil {
					c.t.Fatalf("client %d: %s", i, line)
				}
			}
			return n
		}
		first := round()
		c.await(fmt.Sprint("client ", i), func() bool { return round() > first+1 })
	}
}
