package controller

import (
	"cmp"
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

func identify(pod *corev1.Pod) v1alpha1.Pod {
	return v1alpha1.Pod{Name: pod.Name, UID: pod.UID, Node: pod.Spec.NodeName, IP: pod.Status.PodIP}
}

func (m *migration) stub(p v1alpha1.Pod) *corev1.Pod {
	return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: m.Namespace, Name: p.Name, UID: p.UID}}
}

// get reads an object of the namespace, and leaves it unchanged if there is none.
func (m *migration) get(ctx context.Context, name string, object client.Object) error {
	return client.IgnoreNotFound(m.kube.Get(ctx, client.ObjectKey{Namespace: m.Namespace, Name: name}, object))
}

// pod returns nil if the pod does not exist, or has another UID than a given one.
func (m *migration) pod(ctx context.Context, p v1alpha1.Pod) (*corev1.Pod, error) {
	pod := new(corev1.Pod)
	if err := m.kube.Get(ctx, client.ObjectKeyFromObject(m.stub(p)), pod); err != nil || p.UID != "" && p.UID != pod.UID {
		return nil, client.IgnoreNotFound(err)
	}
	return pod, nil
}

// pods returns those of the current step.
func (m *migration) pods(ctx context.Context) (source, replacement *corev1.Pod, err error) {
	source, err1 := m.pod(ctx, m.step.Source)
	replacement, err2 := m.pod(ctx, m.step.Replacement)
	if replacement != nil && m.step.Replacement.UID == "" && !metav1.IsControlledBy(replacement, m) { // it only has the name
		replacement = nil
	}
	return source, replacement, cmp.Or(err1, err2)
}

func deleted(pod *corev1.Pod) bool { return pod == nil || pod.DeletionTimestamp != nil }

// edit changes a pod's metadata, unless the pod has changed since it was read.
func (m *migration) edit(ctx context.Context, pod *corev1.Pod, change func()) error {
	before := pod.DeepCopy()
	if change(); equality.Semantic.DeepEqual(before.ObjectMeta, pod.ObjectMeta) {
		return nil
	}
	return m.kube.Patch(ctx, pod, client.MergeFromWithOptions(before, client.MergeFromWithOptimisticLock{}))
}

func (m *migration) delete(ctx context.Context, pod *corev1.Pod, grace time.Duration, more ...client.DeleteOption) error {
	seconds := int64(grace.Seconds())
	if pod == nil || pod.DeletionGracePeriodSeconds != nil && *pod.DeletionGracePeriodSeconds <= seconds {
		return nil
	}
	return client.IgnoreNotFound(m.kube.Delete(ctx, pod, append(more, client.GracePeriodSeconds(seconds), client.Preconditions{UID: &pod.UID})...))
}

// asOwner returns a reference that makes other controllers ignore a pod.
func (m *migration) asOwner() metav1.OwnerReference {
	return metav1.OwnerReference{APIVersion: v1alpha1.GroupVersion.String(), Kind: "PodMigration", Name: m.Name, UID: m.UID, Controller: new(true)}
}

func (m *migration) ownerKind() string {
	kind, _ := podspec.Controller(m.status.Owners)
	return kind
}

// temporary reports a step whose replacement only holds the processes until the name of the pod or of its claims is free.
func (m *migration) temporary() bool {
	return m.step.Number == 1 && (m.keepsName() || m.hasVolumes())
}

func (m *migration) keepsName() bool { return m.status.Lock != nil && m.status.Lock.PodName != "" }

// node returns one without a UID if it does not exist.
func (m *migration) node(ctx context.Context, name string) (*corev1.Node, error) {
	node := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}}
	return node, client.IgnoreNotFound(m.kube.Get(ctx, client.ObjectKeyFromObject(node), node))
}

// isLost reports a node that an administrator or the cloud provider has declared to be off.
func isLost(node *corev1.Node) bool {
	return node.UID == "" || slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == corev1.TaintNodeOutOfService })
}
