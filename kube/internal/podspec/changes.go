package podspec

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"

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

// identity returns the downward-API fields that a replacement does not share with a pod.
func identity(pod *corev1.Pod) map[string]string {
	return map[string]string{
		"metadata.name": pod.Name, "metadata.uid": string(pod.UID), "spec.nodeName": pod.Spec.NodeName,
		"status.podIP": pod.Status.PodIP, "status.podIPs": pod.Status.PodIP, "status.hostIP": pod.Status.HostIP, "status.hostIPs": pod.Status.HostIP,
	}
}

// fieldOf returns the downward-API field of a variable, or "".
func fieldOf(e corev1.EnvVar) string {
	if e.ValueFrom == nil || e.ValueFrom.FieldRef == nil {
		return ""
	}
	return e.ValueFrom.FieldRef.FieldPath
}

// Changes returns warnings about what a pod's users will find different after a migration.
func Changes(pod *corev1.Pod) (all []v1alpha1.Finding) {
	warn := func(hint, format string, args ...any) {
		all = append(all, v1alpha1.Finding{Code: string(migrate.CodeRecreated), Detail: fmt.Sprintf(format, args...), Hint: hint})
	}
	changing, what := identity(pod), "name, UID"
	if KeepsName(pod) {
		delete(changing, "metadata.name")
		what = "UID"
	}
	warn("", "the pod's %s and status.podIP change", what)
	deferred := pod.DeepCopy()
	deferProbes(&deferred.Spec, math.MaxInt16)
	after := Containers(deferred)
	for i, c := range Containers(pod) {
		if !reflect.DeepEqual(c, after[i]) {
			warn("", "after a restart, container %s has the migration's timeout to pass its first probe", c.Name)
		}
		if privilege(&c) != "" {
			warn("only common TCP sysctls are copied; make sure that the pod needs no other setting that it has made", "init container %s %s, and does not run again", c.Name, privilege(&c))
		}
		var stale []string
		for _, e := range c.Env {
			if changing[fieldOf(e)] != "" {
				stale = append(stale, fmt.Sprintf("%s (%s)", e.Name, fieldOf(e)))
			}
		}
		if len(stale) > 0 && !Completes(pod, c.Name) {
			warn("make sure that the program does not look up its pod or node by them", "container %s keeps its old downward-API values until it restarts: %s", c.Name, strings.Join(stale, ", "))
		}
	}
	for _, v := range pod.Spec.Volumes {
		if v.DownwardAPI != nil {
			warn("", "the files of the downward-API volume %s get the new pod's values", v.Name)
		}
	}
	for _, c := range pod.Spec.TopologySpreadConstraints {
		if c.WhenUnsatisfiable == corev1.DoNotSchedule {
			warn("choose the destination accordingly", "the spread over %s can exceed its maxSkew, because the scheduler does not know that the source leaves", c.TopologyKey)
		}
	}
	if MountsToken(pod) {
		warn("", "the service account token is replaced, and the old one expires after the linger time; current Kubernetes clients reread the file every minute")
	}
	return all
}
