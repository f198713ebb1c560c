package podspec

import (
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// Both annotations are set after the commit.
const (
	formerAnnotation     = "pagurus.io/former-uids"
	supersededAnnotation = "pagurus.io/replaced-by"
)

// KeepNameAnnotation is "false" on a bare pod that nothing finds by its name.
const KeepNameAnnotation = "pagurus.io/keep-name"

// KeepsName reports a pod that others find by its name.
func KeepsName(pod *corev1.Pod) bool {
	kind, _ := Controller(pod.OwnerReferences)
	return kind == StatefulSet || kind != ReplicaSet && kind != Job && pod.Annotations[KeepNameAnnotation] != "false"
}

// MarkSuccessor records the pods in which a replacement's processes have run.
func MarkSuccessor(replacement, source *corev1.Pod) {
	const most = 64
	all := append(strings.Fields(source.Annotations[formerAnnotation]), string(source.UID))
	if len(all) > most {
		all = slices.Delete(all, 1, 2) // programs remember the first
	}
	metav1.SetMetaDataAnnotation(&replacement.ObjectMeta, formerAnnotation, strings.Join(all, " "))
}

// Succeeds reports whether a pod's processes have run in another one.
func Succeeds(pod metav1.Object, former types.UID) bool {
	return slices.Contains(strings.Fields(pod.GetAnnotations()[formerAnnotation]), string(former))
}

// MarkSuperseded records that a source's processes have left.
func MarkSuperseded(source, replacement *corev1.Pod) {
	metav1.SetMetaDataAnnotation(&source.ObjectMeta, supersededAnnotation, replacement.Name)
}

// Superseded reports such a source.
func Superseded(pod metav1.Object) bool { return pod.GetAnnotations()[supersededAnnotation] != "" }
