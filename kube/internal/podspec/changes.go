package podspec

import (
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/migrate"
)

// MountsToken reports a pod with a service account token, which is valid only as long as the pod exists.
func MountsToken(pod *corev1.Pod) bool {
	return slices.ContainsFunc(pod.Spec.Volumes, func(v corev1.Volume) bool {
		return v.Projected != nil && slices.ContainsFunc(v.Projected.Sources, func(s corev1.VolumeProjection) bool { return s.ServiceAccountToken != nil })
	})
}

// Changes returns warnings about what a pod's users will find different after a migration.
func Changes(pod *corev1.Pod, linger time.Duration) (all []v1alpha1.Finding) {
	warn := func(hint, format string, args ...any) {
		all = append(all, v1alpha1.Finding{Code: string(migrate.CodeRecreated), Detail: fmt.Sprintf(format, args...), Hint: hint})
	}
	changing, what := []string{"metadata.uid", "spec.nodeName", "status.podIP", "status.podIPs", "status.hostIP", "status.hostIPs"}, "UID"
	if kind, _ := Controller(pod.OwnerReferences); kind != StatefulSet {
		changing, what = append(changing, "metadata.name"), "name, UID"
	}
	warn("have clients use a Service", "the pod's %s and status.podIP change; %s stops accepting new connections after %v", what, pod.Status.PodIP, linger)
	for _, c := range Containers(pod) {
		var stale []string
		for _, e := range c.Env {
			if e.ValueFrom != nil && e.ValueFrom.FieldRef != nil && slices.Contains(changing, e.ValueFrom.FieldRef.FieldPath) {
				stale = append(stale, fmt.Sprintf("%s (%s)", e.Name, e.ValueFrom.FieldRef.FieldPath))
			}
		}
		if len(stale) > 0 && !Completes(pod, c.Name) {
			warn("make sure that the program does not advertise or use them later", "container %s keeps its old downward-API values until it restarts: %s", c.Name, strings.Join(stale, ", "))
		}
	}
	for _, v := range pod.Spec.Volumes {
		if v.DownwardAPI != nil {
			warn("", "the files of the downward-API volume %s get the new pod's values", v.Name)
		}
	}
	if MountsToken(pod) {
		warn("current Kubernetes clients reread the file every minute", "the service account token is replaced; the old one expires after %v", linger)
	}
	return all
}
