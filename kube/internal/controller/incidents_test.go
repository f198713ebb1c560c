package controller

import (
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

type workload struct {
	name, kind, manifest string
	// excludes reports two processes that the owner never runs at once.
	excludes func(a, b *process) bool
}

const podFields = "metadata: {name: app, labels: {app: app}}, spec: {restartPolicy: %s, terminationGracePeriodSeconds: 1, containers: [{name: main, image: old}]}"

func replicated(kind, fields string, excludes func(a, b *process) bool) workload {
	const manifest = "{apiVersion: apps/v1, kind: %s, metadata: {name: app}, spec: {selector: {matchLabels: {app: app}}, template: {" + podFields + "}, %s}}"
	return workload{kind + " " + fields, kind, fmt.Sprintf(manifest, kind, "Always", fields), excludes}
}

func sameName(a, b *process) bool { return a.name == b.name }

var (
	rolling  = replicated("Deployment", "strategy: {rollingUpdate: {maxUnavailable: 0}}", sameName)
	recreate = replicated("Deployment", "strategy: {type: Recreate}", func(a, b *process) bool { return a.image != b.image })
	bare     = workload{"bare pod", "Pod", fmt.Sprintf("{apiVersion: v1, kind: Pod, "+podFields+"}", "Always"), sameName}
	job      = workload{
		"Job", "Job", fmt.Sprintf("{apiVersion: batch/v1, kind: Job, metadata: {name: app}, spec: {podReplacementPolicy: Failed, template: {"+podFields+"}}}", "Never"),
		func(_, _ *process) bool { return true },
	}
)

var workloads = []workload{
	rolling, recreate, bare, job,
	replicated("StatefulSet", "podManagementPolicy: OrderedReady", sameName),
	replicated("StatefulSet", "podManagementPolicy: Parallel, updateStrategy: {type: OnDelete}", sameName),

	rolling.with(namedClaim), recreate.with(namedClaim), bare.with(namedClaim), job.with(namedClaim), rolling.with(ephemeralClaim), bare.with(ephemeralClaim),
	replicated("StatefulSet", claimTemplate, sameName),
	replicated("StatefulSet", deleteClaims+", "+claimTemplate, sameName),
}

// An incident does nothing to a workload that cannot have it.
type incident struct {
	name   string
	happen func(w *world)
}

var incidents = []incident{
	{"rollout", func(w *world) {
		if w.kind != "Pod" && w.kind != "Job" {
			w.mayEnd, w.mayBeDown = true, !strings.HasPrefix(w.name, rolling.name)
			w.patch(w.object(w.manifest), `{"template": {"spec": {"containers": [{"name": "main", "image": "new"}]}}}`)
		}
	}},
	{"scaling up", func(w *world) { w.scale(2) }},
	{"scaling down", func(w *world) { w.scale(0) }},
	{"deletion", func(w *world) { w.deleteOwner(metav1.DeletePropagationBackground) }},
	{"foreground deletion", func(w *world) { w.deleteOwner(metav1.DeletePropagationForeground) }},
	{"re-creation", func(w *world) {
		w.deleteOwner(metav1.DeletePropagationOrphan)
		if w.orphaned = w.kind == "Job"; w.kind != "Pod" && !w.orphaned { // a Job adopts no pod of another
			w.await("the owner to go", func() bool { return !w.exists(w.object(w.manifest)) })
			w.create("%s", w.manifest)
		}
	}},
	{"cordon", func(w *world) { w.patch(w.nodes[1], `{"unschedulable": true}`) }},
	{"cancellation", func(w *world) { w.mayFail = true; check(w.t, w.kube.Delete(w.t.Context(), w.migration)) }},
	{"deletion of a pod", func(w *world) {
		w.mayEnd, w.mayBeDown = true, true
		check(w.t, client.IgnoreNotFound(w.kube.Delete(w.t.Context(), &w.pods[w.random.IntN(len(w.pods))])))
	}},
	{"deletion of all pods", func(w *world) {
		w.mayEnd, w.mayBeDown = true, true
		check(w.t, w.kube.DeleteAllOf(w.t.Context(), new(corev1.Pod)))
	}},
	{"claim past the lock", func(w *world) { w.forging = w.claim != "" }},
	{"restart of the agents", func(w *world) { w.interrupt(false) }},
	{"loss of the Raft log", func(w *world) { w.interrupt(true) }},
}

func (w *world) patch(object client.Object, spec string) {
	check(w.t, w.kube.Patch(w.t.Context(), object, client.RawPatch(types.MergePatchType, []byte(`{"spec": `+spec+`}`))))
}

func (w *world) scale(replicas int) {
	if w.kind == "Pod" || w.kind == "Job" && replicas > 0 {
		return
	}
	spec := fmt.Sprintf(`{"replicas": %d}`, replicas)
	if w.kind == "Job" {
		spec = `{"suspend": true}`
	}
	w.replicas, w.mayEnd, w.mayBeDown = replicas, replicas == 0, replicas == 0
	w.patch(w.object(w.manifest), spec)
}

func (w *world) deleteOwner(policy metav1.DeletionPropagation) {
	if w.kind == "Pod" {
		return
	}
	if policy != metav1.DeletePropagationOrphan {
		w.replicas, w.mayEnd, w.mayBeDown = 0, true, true
	}
	w.pass(3) // the garbage collector orphans only the dependents that it has seen
	check(w.t, w.kube.Delete(w.t.Context(), w.object(w.manifest), client.PropagationPolicy(policy)))
}

func (w *world) interrupt(forget bool) {
	w.pass(w.random.IntN(3))
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mayFail, w.downFor = true, 5
	for _, t := range w.transfers {
		t.abort()
		t.forgotten = forget
	}
}

// chooseStep returns one at which the controller has had an effect, and has not recorded it yet.
func (w *world) chooseStep(pod *corev1.Pod) string {
	points := []string{"created", "expect", "link", "requested", "requested", "committed", "passed", "opened", "adopted", "reserve", "deleted", "close", "end"}
	number := 1
	if w.claim != "" && w.random.IntN(2) == 0 {
		points = []string{"1/provisioned", "1/tried", "1/secured", "1/retired", "1/reserved", "1/bound", "2/settled"}
		return points[w.random.IntN(len(points))]
	}
	if podspec.KeepsName(pod) || w.claim != "" {
		number += w.random.IntN(2)
	} else {
		points = append(points, "locked", "released", "released")
	}
	return fmt.Sprint(number, "/", points[w.random.IntN(len(points))])
}

// A crash ends the controller.
type crash struct{}

// reach is the controller's Hold.
func (w *world) reach(point string) {
	at := fmt.Sprint(w.migration.Status.Step.Number, "/", point)
	if w.visited[at] {
		return
	}
	if w.visited[at] = true; at == w.incidentAt {
		w.incident.happen(w)
		w.pass(w.random.IntN(20))
	}
	switch w.random.IntN(4) {
	case 0:
		panic(crash{})
	case 1:
		w.lostWrites.Store(1)
	case 2:
		w.mu.Lock()
		defer w.mu.Unlock()
		if !strings.HasSuffix(w.incidentAt, "/end") || !w.visited[strings.Replace(w.incidentAt, "/end", "/deleted", 1)] { // in an outage, the controller leaves that step to the kubelet
			w.downFor = 2
		}
	default:
		w.pass(2)
	}
}
