// Package podspec decides whether a pod can migrate, and derives its replacement. Its functions are pure.
package podspec

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/migrate"
)

// The kinds of owners whose controllers accept a replacement.
const (
	ReplicaSet  = "apps/v1 ReplicaSet"
	StatefulSet = "apps/v1 StatefulSet"
	Job         = "batch/v1 Job"
	DaemonSet   = "apps/v1 DaemonSet" // cannot migrate
)

// Controller returns the kind and UID of the controlling owner. Both are empty for a bare pod.
func Controller(owners []metav1.OwnerReference) (kind string, uid types.UID) {
	if o := metav1.GetControllerOfNoCopy(&metav1.ObjectMeta{OwnerReferences: owners}); o != nil {
		return o.APIVersion + " " + o.Kind, o.UID
	}
	return "", ""
}

// Ready reports the pod's condition of that name.
func Ready(pod *corev1.Pod) bool {
	return Condition(pod, corev1.PodReady).Status == corev1.ConditionTrue
}

// Condition returns the zero value for one that the pod lacks.
func Condition(pod *corev1.Pod, kind corev1.PodConditionType) corev1.PodCondition {
	for _, c := range pod.Status.Conditions {
		if c.Type == kind {
			return c
		}
	}
	return corev1.PodCondition{}
}

// Ended reports a pod whose containers will not run again.
func Ended(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
}

// Completes reports an init container that is not a sidecar.
func Completes(pod *corev1.Pod, name string) bool {
	return slices.ContainsFunc(pod.Spec.InitContainers, func(c corev1.Container) bool {
		return c.Name == name && (c.RestartPolicy == nil || *c.RestartPolicy != corev1.ContainerRestartPolicyAlways)
	})
}

// Statuses returns those of the init containers and the others.
func Statuses(pod *corev1.Pod) []corev1.ContainerStatus {
	return slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses)
}

// Containers returns the init containers and the others.
func Containers(pod *corev1.Pod) []corev1.Container {
	return slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers)
}

// containersIn is Containers for changing them.
func containersIn(s *corev1.PodSpec) (all []*corev1.Container) {
	for _, list := range [][]corev1.Container{s.InitContainers, s.Containers} {
		for i := range list {
			all = append(all, &list[i])
		}
	}
	return all
}

const hintRestart = "let Kubernetes restart the pod on another node"

type review []v1alpha1.Finding

func (r *review) refuse(applies bool, hint, format string, args ...any) {
	if applies {
		*r = append(*r, v1alpha1.Finding{Code: string(migrate.CodeWorkload), Detail: fmt.Sprintf(format, args...), Hint: hint})
	}
}

// Blockers lists what keeps a pod from migrating. claims are its PersistentVolumeClaims, by name.
func Blockers(pod *corev1.Pod, claims map[string]*corev1.PersistentVolumeClaim) []v1alpha1.Finding {
	var r review
	if r.state(pod); len(r) > 0 {
		return r[:1]
	}
	r.spec(pod)
	for _, c := range Containers(pod) {
		r.container(&c, Completes(pod, c.Name))
	}
	for _, v := range pod.Spec.Volumes {
		r.volume(pod, v, claims)
	}
	return r
}

func (r *review) state(pod *corev1.Pod) {
	kind, _ := Controller(pod.OwnerReferences)
	_, static := pod.Annotations[corev1.MirrorPodAnnotationKey]
	r.refuse(static, "", "it is a static pod, which belongs to its node")
	r.refuse(kind == DaemonSet, "", "the pod belongs to a DaemonSet, and so to its node")
	r.refuse(!slices.Contains([]string{"", ReplicaSet, StatefulSet, Job}, kind), hintRestart, "the pod is controlled by a %s, which may not accept a replacement", kind)
	r.refuse(pod.DeletionTimestamp != nil, "", "the pod is being deleted")
	r.refuse(Ended(pod), "", "the pod has ended")
	r.refuse(pod.Status.Phase != corev1.PodRunning, "wait until it runs", "the pod is still starting")
	for _, s := range Statuses(pod) {
		r.refuse(!Completes(pod, s.Name) && (s.State.Running == nil || s.Started == nil || !*s.Started), "wait until all containers have started", "container %s is not running, or is still starting", s.Name)
	}
	resizing := Condition(pod, corev1.PodResizePending).Status == corev1.ConditionTrue || Condition(pod, corev1.PodResizeInProgress).Status == corev1.ConditionTrue
	r.refuse(resizing, "wait until that is done", "the pod is being resized")
}

func (r *review) spec(pod *corev1.Pod) {
	s := &pod.Spec
	if s.RuntimeClassName != nil {
		r.refuse(*s.RuntimeClassName != podop.Handler, hintRestart, "the pod uses the RuntimeClass %s", *s.RuntimeClassName)
	}
	r.refuse(s.HostNetwork || s.HostPID || s.HostIPC, hintRestart, "the pod shares a namespace with its node (hostNetwork, hostPID or hostIPC)")
	r.refuse(s.HostUsers != nil && !*s.HostUsers, hintRestart, "the pod has a user namespace (hostUsers: false)")
	r.refuse(s.ShareProcessNamespace != nil && *s.ShareProcessNamespace, hintRestart, "the pod's containers share a PID namespace (shareProcessNamespace)")
	r.refuse(len(s.ResourceClaims) > 0, hintRestart, "the pod claims devices (resourceClaims)")
	r.refuse(!s.HostNetwork && (len(pod.Status.PodIPs) > 1 || strings.Contains(pod.Status.PodIP, ":")), hintRestart, "the pod has an IPv6 address")
	r.refuse(strings.Contains(hostname(pod), "."), "set spec.hostname", "the pod's host name %s contains a dot, so a replacement cannot have it", hostname(pod))
	for _, c := range s.EphemeralContainers {
		ended := slices.ContainsFunc(pod.Status.EphemeralContainerStatuses, func(s corev1.ContainerStatus) bool { return s.Name == c.Name && s.State.Terminated != nil })
		r.refuse(!ended, "end it", "the ephemeral container %s is running", c.Name)
	}
	for _, f := range pod.Finalizers {
		r.refuse(f != batchv1.JobTrackingFinalizer, hintRestart, "the pod has the finalizer %s, whose controller would not follow the migration", f)
	}
}

// privilege describes a right with which a container can change its node or the pod's network, or returns "".
func privilege(c *corev1.Container) string {
	s := cmp.Or(c.SecurityContext, new(corev1.SecurityContext))
	if s.Privileged != nil && *s.Privileged {
		return "is privileged"
	}
	for _, added := range cmp.Or(s.Capabilities, new(corev1.Capabilities)).Add {
		if name := strings.TrimPrefix(strings.ToUpper(string(added)), "CAP_"); name == "NET_ADMIN" || name == "SYS_ADMIN" || name == "ALL" {
			return "has the capability " + name
		}
	}
	return ""
}

// container ignores the privileges of one that has completed. The agent finds what it has left in the pod's network.
func (r *review) container(c *corev1.Container, completed bool) {
	r.refuse(!completed && privilege(c) != "", hintRestart, "container %s %s, and may depend on its node or change the pod's network", c.Name, privilege(c))
	for _, p := range c.Ports {
		r.refuse(p.HostPort != 0, "publish it through a Service instead", "container %s has the hostPort %d", c.Name, p.HostPort)
	}
	for _, name := range slices.Sorted(maps.Keys(c.Resources.Limits)) {
		r.refuse(strings.Contains(string(name), "/"), hintRestart, "container %s uses the device %s", c.Name, name)
	}
	r.refuse(len(c.VolumeDevices) > 0, hintRestart, "container %s uses a block device", c.Name)
	if l := c.Lifecycle; l != nil {
		remote := func(h *corev1.LifecycleHandler) bool { return h != nil && h.Exec == nil && h.Sleep == nil }
		r.refuse(remote(l.PostStart) || remote(l.PreStop), "use an exec or sleep hook", "container %s has an HTTP lifecycle hook, which the kubelet would send to the migrated process", c.Name)
	}
}

// mountedAtStart reports a volume that init containers have mounted, and no running container does.
func mountedAtStart(pod *corev1.Pod, volume string) bool {
	users := slices.DeleteFunc(Containers(pod), func(c corev1.Container) bool {
		return !slices.ContainsFunc(c.VolumeMounts, func(m corev1.VolumeMount) bool { return m.Name == volume })
	})
	return len(users) > 0 && !slices.ContainsFunc(users, func(c corev1.Container) bool { return !Completes(pod, c.Name) })
}

func (r *review) volume(pod *corev1.Pod, v corev1.Volume, claims map[string]*corev1.PersistentVolumeClaim) {
	switch {
	case v.EmptyDir != nil:
		r.refuse(strings.HasPrefix(string(v.EmptyDir.Medium), string(corev1.StorageMediumHugePages)), hintRestart, "volume %s has huge pages", v.Name)
	case v.ConfigMap != nil, v.Secret != nil, v.Projected != nil, v.DownwardAPI != nil, v.NFS != nil:
	case v.HostPath != nil && mountedAtStart(pod, v.Name):
	case ClaimOf(pod.Name, v) != "":
		r.claim(ClaimOf(pod.Name, v), v, claims[ClaimOf(pod.Name, v)])
	default:
		var fields map[string]any
		encoded, _ := json.Marshal(v.VolumeSource) // an API type
		_ = json.Unmarshal(encoded, &fields)
		kind := cmp.Or(strings.Join(slices.Collect(maps.Keys(fields)), ""), "unknown")
		r.refuse(true, "use an emptyDir or a claim", "volume %s has the type %s, whose content would stay behind", v.Name, kind)
	}
}

// NodeReady reports a node whose kubelet runs pods.
func NodeReady(node *corev1.Node) bool {
	return slices.ContainsFunc(node.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	})
}
