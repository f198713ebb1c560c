package eviction

import (
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/controller"
)

func TestVerdict(t *testing.T) {
	pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "web", UID: "1"}}
	for _, c := range []struct {
		attempts string // CODE or CODE@DESTINATION, earliest first
		apart    time.Duration
		want     string
	}{
		{"workload workload", time.Second, ""},
		{"workload workload workload", time.Second, "workload"},
		{"workload workload workload", time.Hour, ""},
		{"workload@ workload@ workload@", time.Second, ""},
		{"workload workload host-unreachable", time.Minute, ""},
		{"host-unreachable host-unreachable@b @c no-host-fits", 10 * time.Second, ""},
		{"host-unreachable host-unreachable host-unreachable", time.Minute, "host-unreachable"},
		{"cpu-features@b cpu-features@c cpu-features@d", time.Minute, ""},
		{"cpu-features@b cpu-features@c no-host-fits", time.Minute, "cpu-features@c"},
		{strings.Repeat("@b ", mostAttempts), time.Minute, "@b"},
	} {
		var all []v1alpha1.PodMigration
		words, names := strings.Fields(c.attempts), make(map[string]bool)
		for i, word := range words {
			ended := time.Now().Add(-c.apart * time.Duration(len(words)-1-i))
			m := v1alpha1.PodMigration{
				ObjectMeta: metav1.ObjectMeta{UID: types.UID(fmt.Sprint(i)), CreationTimestamp: metav1.NewTime(ended), Labels: map[string]string{v1alpha1.EvictionLabel: "true"}},
				Spec:       v1alpha1.Spec{PodUID: "1"},
				Status:     v1alpha1.Status{Phase: v1alpha1.Aborted, Since: metav1.NewMicroTime(ended), Message: word},
			}
			code, node, admitted := strings.Cut(word, "@")
			if admitted {
				m.Status.Step.Number = 1
			}
			if m.Status.Step.Replacement.Node = node; code != "" {
				m.Status.Phase, m.Status.Blockers = v1alpha1.Refused, []v1alpha1.Finding{{Code: code}}
			}
			names[nextName(pod, all)], all = true, append(all, m)
		}
		if got := verdict(controller.Attempts(all, "1")); got != c.want || len(names) != len(all) {
			t.Errorf("%+v: got %q and the names %v", c, got, names)
		}
		if verdict(controller.Attempts(all, "2")) != "" {
			t.Error("the failures of another pod count")
		}
	}
}
