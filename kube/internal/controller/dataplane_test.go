package controller

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

// A process has the name and image of the pod that started it.
type process struct{ name, image string }

type sandbox struct {
	podop.State
	process         *process
	address, volume string
	expected, ended bool
	stopping        int // ticks since the pod was deleted
}

type transfer struct {
	report    migrate.Report
	from, to  *sandbox
	ticks     int
	forgotten bool
	copies    []migrate.PodVolume
}

// A dataPlane simulates the scheduler, the kubelets, the agents and the coordinators.
type dataPlane struct {
	t     *testing.T
	kube  client.Client
	nodes []*corev1.Node
	storage

	mu        sync.Mutex
	sandboxes map[types.UID]*sandbox
	transfers map[string]*transfer
	downFor   int // ticks
}

func (d *dataPlane) coordinators() func() (*api.Client, error) {
	socket := d.t.TempDir() + "/s"
	l, err := net.Listen("unix", socket)
	check(d.t, err)
	server := &http.Server{Handler: d}
	go func() { _ = server.Serve(l) }() // until it is closed
	d.t.Cleanup(func() { server.Close() })
	c, err := api.NewClient(api.Config{Socket: socket, Patience: time.Second})
	return func() (*api.Client, error) { return c, err }
}

func (d *dataPlane) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	d.mu.Lock()
	defer d.mu.Unlock()
	answer := d.answer(r)
	if problem, ok := answer.(*api.Error); ok {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(problem.Status)
	}
	_ = json.NewEncoder(w).Encode(answer) // the controller may have gone
}

func decode[T any](r *http.Request) (body T) {
	_ = json.NewDecoder(r.Body).Decode(&body) // the client has encoded the same type
	return body
}

func (d *dataPlane) answer(r *http.Request) any {
	route, rest, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/v1/"), "/")
	id, verb, _ := strings.Cut(rest, "/")
	switch t := d.transfers[id]; {
	case d.downFor > 0:
		return &api.Error{Status: http.StatusBadGateway, Code: api.CodeUnreachable, Detail: "down"}
	case route == "pod-hosts":
		var all api.PodHosts
		for _, n := range d.nodes {
			all.Hosts = append(all.Hosts, api.PodHost{Name: n.Name})
		}
		return all
	case route == "pod-aliases":
		return api.PodAliasResult{}
	case route == "pod-transfers":
		return d.step(api.PodStep(path.Base(rest)), decode[api.PodTransfer](r))
	case route != "migrations":
		result := migrate.Check{Movable: true}
		for _, v := range decode[api.CheckRequest](r).Options.PodVolumes {
			result.Storage = append(result.Storage, migrate.DataPlace{Path: "volume " + v.Name, Class: migrate.DataCarried})
		}
		return result
	case id == "":
		return d.move(decode[api.MoveRequest](r))
	case t == nil || t.forgotten || verb != "" && r.Method == http.MethodGet:
		return &api.Error{Status: http.StatusNotFound, Code: api.CodeNotFound, Detail: "not found"}
	default:
		if r.Method != http.MethodGet {
			t.abort()
		}
		return t.report
	}
}

func (d *dataPlane) sandbox(uid string) *sandbox {
	return cmp.Or(d.sandboxes[types.UID(uid)], &sandbox{ended: true})
}

func (d *dataPlane) step(step api.PodStep, t api.PodTransfer) any {
	from, to := d.sandbox(t.FromPod), d.sandbox(t.ToPod)
	switch {
	case step == api.PodExpect:
		to.expected = true
	case step == api.PodEnd && !from.Departed, step == api.PodUndo && from.Departed:
		return &api.Error{Status: http.StatusConflict, Code: api.CodePodStep, Detail: "out of order"}
	case step == api.PodEnd:
		from.ended = true
	}
	return api.PodConnections{LacksToken: true, Fenced: from.Fenced, Departed: from.Departed, Arrived: from.Arrived}
}

func (d *dataPlane) move(r api.MoveRequest) migrate.Report {
	id := r.Options.ToPod
	if t := d.transfers[id]; t == nil || t.forgotten {
		t = &transfer{from: d.sandbox(r.Options.FromPod), to: d.sandbox(id), copies: r.Options.PodVolumes}
		t.report.ID, t.report.State, t.from.Fenced, d.transfers[id] = id, migrate.StatePending, true, t
	}
	return d.transfers[id].report
}

func (t *transfer) abort() {
	if !t.report.State.Final() {
		t.report.State, t.report.Reason, t.from.Fenced = migrate.StateAborted, "interrupted", t.from.Departed
	}
}

func (t *transfer) tick(s *storage) {
	switch t.ticks++; {
	case t.report.State.Final():
	case t.from.process == nil || t.to.ended || t.to.stopping > 0:
		t.abort()
	case t.ticks == 2:
		if len(t.copies) > 0 && t.copies[0].From == s.current {
			s.current = t.copies[0].To
		}
		t.from.process, t.to.process = nil, t.from.process
		t.report.State, t.from.Departed, t.to.Arrived = migrate.StateDone, true, true
	}
}

// tick ignores failed writes, since the next one repeats them.
func (d *dataPlane) tick(pods []corev1.Pod) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.downFor--
	for _, t := range d.transfers {
		t.tick(&d.storage)
	}
	for _, pod := range pods {
		node := d.nodeFor(&pod)
		if node == nil {
			continue
		}
		if d.sandboxes[pod.UID] == nil {
			d.sandboxes[pod.UID] = &sandbox{address: fmt.Sprint(strings.TrimSuffix(node.Spec.PodCIDR, "0/24"), len(d.sandboxes)+2)}
		}
		if _, ok := d.mount(&pod); pod.Spec.NodeName == "" && !ok {
			continue
		} else if pod.Spec.NodeName == "" {
			_ = d.kube.SubResource("binding").Create(d.t.Context(), &pod, &corev1.Binding{ObjectMeta: metav1.ObjectMeta{Name: pod.Name}, Target: corev1.ObjectReference{Name: node.Name}})
		} else {
			d.runPod(&pod, d.sandboxes[pod.UID])
		}
	}
}

func (d *dataPlane) nodeFor(pod *corev1.Pod) *corev1.Node {
	var rules []corev1.NodeSelectorRequirement
	if a := pod.Spec.Affinity; a != nil && pod.Spec.NodeName == "" {
		rules = a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms[0].MatchFields
	}
	for _, n := range d.nodes {
		excludes := func(r corev1.NodeSelectorRequirement) bool {
			return (r.Values[0] == n.Name) != (r.Operator == corev1.NodeSelectorOpIn)
		}
		if n.Name == pod.Spec.NodeName || pod.Spec.NodeName == "" && !n.Spec.Unschedulable && !slices.ContainsFunc(rules, excludes) {
			return n
		}
	}
	return nil
}

func (d *dataPlane) runPod(pod *corev1.Pod, s *sandbox) {
	const ticksToStop = 3
	ctx, status := d.t.Context(), &pod.Status
	volume, mounted := d.mount(pod)
	switch {
	case pod.DeletionTimestamp != nil:
		if s.stopping++; s.ended || s.stopping > ticksToStop && (!s.Departed || time.Now().After(pod.DeletionTimestamp.Time)) {
			s.process, s.ended, status.Phase = nil, true, corev1.PodFailed
			if d.kube.Status().Update(ctx, pod) == nil {
				_ = d.kube.Delete(ctx, pod, client.GracePeriodSeconds(0), client.Preconditions{UID: &pod.UID})
			}
		}
		return
	case status.Phase == corev1.PodRunning:
		if podspec.Ready(pod) || len(pod.Spec.ReadinessGates) > 0 && podspec.Condition(pod, podspec.ReadinessGate).Status == "" {
			return
		}
		status.Conditions = append(status.Conditions, corev1.PodCondition{Type: corev1.PodReady, Status: corev1.ConditionTrue, LastTransitionTime: metav1.Now()})
	case !mounted:
		return
	case pod.Annotations[podop.Annotation] == "":
		s.process = &process{pod.Name, pod.Spec.Containers[0].Image}
	case !s.expected && pod.Labels != nil: // a trial pod has none
		return
	}
	status.Phase, status.PodIP, s.volume = corev1.PodRunning, s.address, cmp.Or(s.volume, volume)
	status.ContainerStatuses = []corev1.ContainerStatus{{Name: "main", Started: new(true), State: corev1.ContainerState{Running: new(corev1.ContainerStateRunning)}}}
	_ = d.kube.Status().Update(ctx, pod)
}
