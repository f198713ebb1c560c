package controller

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/events"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/fake"

	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

func TestRecover(t *testing.T) {
	for name, c := range map[string]struct {
		from, to *podop.State // nil: the pod is gone
		ago      time.Duration
		want     v1alpha1.Phase
		pods     int
	}{
		"gone":         {nil, nil, 0, v1alpha1.Aborted, 0},
		"resumed":      {&podop.State{}, &podop.State{}, 0, v1alpha1.Aborted, 1},
		"departed":     {&podop.State{Fenced: true, Departed: true}, &podop.State{}, 0, v1alpha1.HandingOver, 2},
		"arrived":      {nil, &podop.State{Arrived: true}, 0, v1alpha1.HandingOver, 1},
		"undecided":    {&podop.State{Fenced: true}, &podop.State{}, 0, v1alpha1.Copying, 2},
		"stays frozen": {&podop.State{Fenced: true}, &podop.State{}, time.Hour, v1alpha1.Incomplete, 0},
	} {
		t.Run(name, func(t *testing.T) {
			pm := &v1alpha1.PodMigration{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "m"}, Status: v1alpha1.Status{
				Phase: v1alpha1.Copying, Lock: &v1alpha1.Lock{OwnerUID: "set", PodName: "db-0"},
				Step: v1alpha1.Step{
					Number: 1, Migration: "forgotten", FailingSince: new(metav1.NewTime(time.Now().Add(-c.ago))),
					Source: v1alpha1.Pod{Name: "db-0", UID: "1", Node: "a"}, Replacement: v1alpha1.Pod{Name: "db-x", UID: "2", Node: "b"},
				},
			}}
			d, objects := &dataPlane{t: t, sandboxes: make(map[types.UID]*sandbox)}, fake.NewClientBuilder().WithObjects(pm).WithStatusSubresource(pm)
			for p, state := range map[v1alpha1.Pod]*podop.State{pm.Status.Step.Source: c.from, pm.Status.Step.Replacement: c.to} {
				if state != nil {
					d.sandboxes[p.UID] = &sandbox{State: *state}
					objects.WithObjects((&migration{PodMigration: pm}).stub(p))
				}
			}
			r := &Reconciler{Client: objects.Build(), Events: new(events.FakeRecorder), Hold: func(string) {}, Coordinators: d.coordinators()}
			for i := 0; i < 10 && pm.Status.Phase != v1alpha1.HandingOver; i++ {
				_, err := r.Reconcile(t.Context(), ctrl.Request{NamespacedName: client.ObjectKeyFromObject(pm)})
				check(t, err)
				check(t, r.Client.Get(t.Context(), client.ObjectKeyFromObject(pm), pm))
			}
			var pods corev1.PodList
			check(t, r.Client.List(t.Context(), &pods))
			if s := pm.Status; s.Phase != c.want || len(pods.Items) != c.pods || (s.Lock == nil) != c.want.Final() {
				t.Errorf("%s (%s), with %d pods and the lock %v", s.Phase, s.Message, len(pods.Items), s.Lock)
			}
		})
	}
}
