package eviction

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	// fewestAttempts also applies to a refusal, which may be due to a probe or another short-lived process.
	fewestAttempts = 3
	// outageFor is how long a failure that can pass is retried. It outlasts the restart of any component.
	outageFor = 90 * time.Second
	// mostAttempts and longestSearch end the search for a destination in a large cluster.
	mostAttempts, longestSearch = 12, 30 * time.Minute
	// verdictFor is how long a verdict is repeated instead of trying again.
	verdictFor = time.Minute
)

// verdict returns why a pod cannot migrate, or "" if it gets another attempt. The latest attempt comes first.
func verdict(attempts []v1alpha1.PodMigration) string {
	if len(attempts) < fewestAttempts || time.Since(attempts[0].Status.Since.Time) > verdictFor {
		return ""
	}
	last := attempts[0].Status
	if !slices.ContainsFunc(attempts[:fewestAttempts], mayPass) {
		return last.Message
	}
	passing := slices.DeleteFunc(slices.Clone(attempts), func(m v1alpha1.PodMigration) bool { return !mayPass(m) })
	failing := last.Since.Sub(passing[len(passing)-1].Status.Since.Time)
	searching := last.Step.Replacement.Node != "" && len(passing) < mostAttempts && failing < longestSearch
	if failing < outageFor || searching {
		return ""
	}
	if before := attempts[1].Status; last.Step.Replacement.Node == "" && before.Step.Replacement.Node != "" {
		return before.Message // the last attempt has only found no other node
	}
	return last.Message
}

// mayPass reports a failure that is not due to the pod itself.
func mayPass(m v1alpha1.PodMigration) bool {
	codes := []migrate.Code{migrate.CodeHostDown, migrate.CodeNoSuchHost, migrate.CodeNoHost, migrate.CodeBusy, migrate.CodeVersion, migrate.CodeProcessVanished}
	return m.Status.Step.Number > 0 || !slices.ContainsFunc(m.Status.Blockers, func(b v1alpha1.Finding) bool { return !slices.Contains(codes, migrate.Code(b.Code)) })
}

// nextName returns that of a pod's next attempt. All replicas of the webhook choose the same one.
func nextName(pod *corev1.Pod, all []v1alpha1.PodMigration) string {
	seed := []byte(pod.UID)
	for _, m := range all { // the API server sorts them
		if m.Spec.PodUID == string(pod.UID) {
			seed = append(seed, m.UID...)
		}
	}
	return fmt.Sprintf("%s-%.3x", strings.TrimRight(fmt.Sprintf("%.200s", pod.Name), "."), sha256.Sum256(seed))
}
