package controller

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/events"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/yaml"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/dependents"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

var seeds = flag.Int("seeds", len(workloads)*len(incidents), "number of schedules; -run TestSchedules/^N$ repeats one")

// TestSchedules migrates a pod under the real API server and controllers. A seed chooses the workload, an incident with its
// step, and a fault for each of the other steps. It does not fix the timing of Kubernetes's own controllers.
func TestSchedules(t *testing.T) {
	config := controlPlane(t)
	var all errgroup.Group
	all.SetLimit(10) // they mostly wait
	for seed := range *seeds {
		all.Go(func() error {
			t.Run(fmt.Sprint(seed), func(t *testing.T) { newWorld(t, config, seed).run() })
			return nil
		})
	}
	check(t, all.Wait())
}

// A world is the namespace and the nodes of one schedule.
type world struct {
	dataPlane
	workload
	incident  incident
	random    *rand.Rand
	namespace string
	r         *Reconciler
	migration *v1alpha1.PodMigration

	pods       []corev1.Pod
	process    *process // the one that migrates
	dependents []client.Object
	visited    map[string]bool
	incidentAt string
	lostWrites atomic.Int32 // the next replies that the controller does not get

	// These say what to expect.
	replicas        int
	mayEnd, mayFail bool
	mayBeDown       bool
	orphaned        bool
}

func newWorld(t *testing.T, config *rest.Config, seed int) *world {
	w := &world{
		workload: workloads[seed%len(workloads)], incident: incidents[seed/len(workloads)%len(incidents)],
		random: rand.New(rand.NewPCG(uint64(seed), 0)), namespace: fmt.Sprint("seed-", seed), visited: make(map[string]bool), replicas: 1,
	}
	admin, err := client.New(config, client.Options{})
	check(t, err)
	w.t, w.kube, w.sandboxes, w.transfers = t, client.NewNamespacedClient(admin, w.namespace), make(map[types.UID]*sandbox), make(map[string]*transfer)
	w.create("{apiVersion: v1, kind: Namespace, metadata: {name: %s}}", w.namespace)
	for i := 3 * seed; i < 3*seed+3; i++ {
		n := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint("node-", i)}, Spec: corev1.NodeSpec{PodCIDR: fmt.Sprintf("10.%d.%d.0/24", i/256, i%256)}}
		n.Status.Capacity = corev1.ResourceList{corev1.ResourcePods: resource.MustParse("110")}
		check(t, w.kube.Create(t.Context(), n))
		w.nodes = append(w.nodes, n)
	}
	config = rest.CopyConfig(config)
	config.Impersonate.UserName = "system:serviceaccount:" + system + ":pagurus-controller"
	config.Wrap(func(next http.RoundTripper) http.RoundTripper { return lossy{next, &w.lostWrites} })
	kube, err1 := client.NewWithWatch(config, client.Options{})
	owned, err2 := dependents.NewClient(config)
	check(t, errors.Join(err1, err2))
	w.r = &Reconciler{Client: kube, Events: new(events.FakeRecorder), Coordinators: w.coordinators(), Dependents: owned, Namespace: system, Linger: -1, KeepVolumes: time.Hour, Hold: w.reach}
	return w
}

// lossy is an API server that dies between a write and its reply.
type lossy struct {
	http.RoundTripper
	lose *atomic.Int32
}

func (l lossy) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := l.RoundTripper.RoundTrip(r)
	if err == nil && r.Method != http.MethodGet && l.lose.Add(-1) >= 0 {
		return nil, errors.Join(errors.New("the API server has restarted"), response.Body.Close())
	}
	return response, err
}

func (w *world) object(manifest string) *unstructured.Unstructured {
	object := new(unstructured.Unstructured)
	check(w.t, yaml.Unmarshal([]byte(manifest), object))
	return object
}

func (w *world) create(format string, args ...any) client.Object {
	object := w.object(fmt.Sprintf(format, args...))
	check(w.t, w.kube.Create(w.t.Context(), object))
	return object
}

func (w *world) exists(object client.Object) bool {
	err := w.kube.Get(w.t.Context(), client.ObjectKeyFromObject(object), object)
	check(w.t, client.IgnoreNotFound(err))
	return !apierrors.IsNotFound(err)
}

func (w *world) run() {
	w.createClaim()
	w.create("%s", w.manifest)
	w.await("the first pod", w.settled)
	first := w.pods[0]
	if volume := w.sandboxes[first.UID].volume; volume != "" {
		w.claim, w.first, w.current = podspec.ClaimOf(first.Name, first.Spec.Volumes[0]), volume, volume
	}
	claim := w.claims[w.claim]
	for _, kind := range []string{"ConfigMap", "PersistentVolumeClaim, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}"} {
		w.dependents = append(w.dependents, w.create(`{apiVersion: v1, kind: %s, metadata: {name: owned,
			ownerReferences: [{apiVersion: v1, kind: Pod, name: %s, uid: %s, controller: true, blockOwnerDeletion: true}]}}`, kind, first.Name, first.UID))
	}
	w.process, w.incidentAt = w.sandboxes[first.UID].process, w.chooseStep(&first)
	w.t.Logf("%s: %s at %s", w.name, w.incident.name, w.incidentAt)
	w.migration = &v1alpha1.PodMigration{ObjectMeta: metav1.ObjectMeta{Name: "move"}, Spec: v1alpha1.Spec{PodName: first.Name}}
	check(w.t, w.kube.Create(w.t.Context(), w.migration))
	w.await("the end of the migration", w.reconcile)
	if !w.visited[w.incidentAt] {
		w.fail("the migration has not reached %s", w.incidentAt)
	}
	w.await("the owner's pods", w.settled)
	if w.judge(&first); claim != nil {
		w.judgeStorage(claim)
	}
	for _, n := range w.nodes {
		check(w.t, w.kube.Delete(w.t.Context(), n))
	}
}

// reconcile reports whether the migration has ended.
func (w *world) reconcile() bool {
	defer func() {
		if p := recover(); p != nil && p != any(crash{}) {
			panic(p)
		}
	}()
	_, err := w.r.Reconcile(w.t.Context(), ctrl.Request{NamespacedName: client.ObjectKeyFromObject(w.migration)})
	check(w.t, err)
	return !w.exists(w.migration) || w.migration.Status.Phase.Final() && len(w.migration.Finalizers) == 0
}

func (w *world) await(what string, done func() bool) {
	w.t.Helper()
	for began := time.Now(); !done(); w.pass(1) {
		if time.Since(began) > testenv.Timeout {
			w.fail("timed out waiting for %s", what)
		}
	}
}

func (w *world) fail(format string, args ...any) {
	w.t.Helper()
	for _, p := range w.pods {
		w.t.Logf("pod %s on %s, deleted %v, owners %v: %+v", p.Name, p.Spec.NodeName, p.DeletionTimestamp, p.OwnerReferences, w.sandboxes[p.UID])
	}
	for _, c := range w.claims {
		w.t.Logf("claim %s is %s with %q, deleted %v, owners %v", c.Name, c.Status.Phase, c.Spec.VolumeName, c.DeletionTimestamp, c.OwnerReferences)
	}
	for _, v := range w.all {
		w.t.Logf("volume %s is %s for %s, with the policy %s", v.Name, v.Status.Phase, v.Spec.ClaimRef.Name, v.Spec.PersistentVolumeReclaimPolicy)
	}
	if m := w.migration; m != nil {
		w.t.Logf("%s in step %d: %s", m.Status.Phase, m.Status.Step.Number, m.Status.Message)
	}
	w.t.Fatalf(format, args...)
}

// pass lets everything but the controller run, and checks what must always hold.
func (w *world) pass(ticks int) {
	for range ticks {
		wait.Sleep(w.t.Context(), 150*time.Millisecond)
		var list corev1.PodList
		check(w.t, w.kube.List(w.t.Context(), &list))
		w.pods = list.Items
		w.provision()
		w.tick(list.DeepCopy().Items)
		if w.kind == "Pod" && !slices.ContainsFunc(w.pods, func(p corev1.Pod) bool { return p.Name == "app" }) {
			_ = w.kube.Create(w.t.Context(), w.object(w.manifest)) // its launcher, which the lock may deny
		}
		w.checkProcesses()
		w.checkMounts()
	}
}

func (w *world) checkProcesses() {
	var running []*process
	for _, s := range w.sandboxes {
		if p := s.process; p != nil {
			if slices.ContainsFunc(running, func(other *process) bool { return w.excludes(p, other) }) {
				w.fail("%v runs beside a process that its owner excludes", *p)
			}
			running = append(running, p)
		}
	}
	if w.process != nil && (!w.mayEnd && !slices.Contains(running, w.process) || !w.mayBeDown && len(running) == 0) {
		w.fail("the process has ended")
	}
}

// settled reports the wanted number of pods, each with a process and the right owner.
func (w *world) settled() bool {
	return len(w.pods) == w.replicas && !slices.ContainsFunc(w.pods, func(p corev1.Pod) bool {
		owner := metav1.GetControllerOf(&p)
		return deleted(&p) || !podspec.Ready(&p) || w.sandboxes[p.UID].process == nil || (owner == nil) != (w.kind == "Pod" || w.orphaned) || owner != nil && owner.Kind == "PodMigration"
	})
}

func (w *world) judge(first *corev1.Pod) {
	w.pass(5) // for the garbage collector
	s := &w.migration.Status
	var leases coordinationv1.LeaseList
	aliases, err := w.r.Aliases().Read(w.t.Context())
	if check(w.t, errors.Join(err, w.kube.List(w.t.Context(), &leases))); len(leases.Items) > 0 || s.Lock != nil {
		w.fail("the witness or the lock is left")
	}
	if !w.mayEnd && !w.mayFail && !meta.IsStatusConditionTrue(s.Conditions, v1alpha1.ConditionSucceeded) {
		w.fail("the migration has not succeeded")
	}
	at := slices.IndexFunc(w.pods, func(p corev1.Pod) bool { return w.sandbox(string(p.UID)).process == w.process })
	if at < 0 || w.mayEnd {
		return
	}
	pod := &w.pods[at]
	if podspec.KeepsName(first) && pod.Name != first.Name {
		w.fail("the pod has lost its name")
	}
	for _, o := range w.dependents {
		if !w.exists(o) || o.GetDeletionTimestamp() != nil || !metav1.IsControlledBy(o, pod) {
			w.fail("a dependent is lost: %v", o)
		}
	}
	for address, a := range aliases {
		if a.Namespace == w.namespace && (a.Pod != identify(pod) || address.String() == a.Pod.IP) {
			w.fail("the alias %v is wrong: %+v", address, a)
		}
	}
	if pod.UID != first.UID && !slices.Contains(aliases.Of(pod.UID), addressOf(identify(first))) {
		w.fail("the first address is lost")
	}
}
