package eviction

import (
	"fmt"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

func TestHistory(t *testing.T) {
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "web", UID: "1"}}
	var all []v1alpha1.PodMigration
	names := make(map[string]bool)
	for i, step := range []struct {
		phase  v1alpha1.Phase
		ago    time.Duration
		evicts bool
	}{
		{v1alpha1.Aborted, 2 * attemptsFor, false},
		{v1alpha1.Refused, 2 * verdictFor, false},
		{v1alpha1.Refused, 4 * time.Second, true},
		{v1alpha1.Aborted, 3 * time.Second, false},
		{v1alpha1.Aborted, 2 * time.Second, false},
		{v1alpha1.Aborted, time.Second, true},
	} {
		all = append(all, v1alpha1.PodMigration{
			ObjectMeta: metav1.ObjectMeta{UID: types.UID(fmt.Sprint(i)), Labels: map[string]string{v1alpha1.EvictionLabel: "true"}},
			Spec:       v1alpha1.Spec{PodUID: "1"},
			Status:     v1alpha1.Status{Phase: step.phase, Since: metav1.NewMicroTime(time.Now().Add(-step.ago)), Message: "why"},
		})
		failure, next := history(pod, all)
		if (failure == "why") != step.evicts || !step.evicts && names[next] {
			t.Errorf("%+v: got %q, %q", step, failure, next)
		}
		names[next] = true
	}
	pod.UID = "2"
	if failure, _ := history(pod, all); failure != "" {
		t.Error("the failures of another pod count")
	}
}
