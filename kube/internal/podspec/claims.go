package podspec

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// ClaimOf returns the name of the claim behind a volume of a pod, or "".
func ClaimOf(pod string, v corev1.Volume) string {
	switch {
	case v.Ephemeral != nil:
		return pod + "-" + v.Name
	case v.PersistentVolumeClaim != nil:
		return v.PersistentVolumeClaim.ClaimName
	}
	return ""
}

// Copied reports a claim that a replacement on another node cannot mount.
func Copied(v corev1.Volume, claim *corev1.PersistentVolumeClaim) bool {
	if v.PersistentVolumeClaim == nil {
		return v.Ephemeral != nil
	}
	modes := claim.Status.AccessModes
	readOnly := slices.Contains(modes, corev1.ReadOnlyMany) && (len(modes) == 1 || v.PersistentVolumeClaim.ReadOnly)
	return !readOnly && !slices.Contains(modes, corev1.ReadWriteMany)
}

func (r *review) claim(name string, v corev1.Volume, claim *corev1.PersistentVolumeClaim) {
	switch claim = cmp.Or(claim, new(corev1.PersistentVolumeClaim)); {
	case !Copied(v, claim):
	case claim.Status.Phase != corev1.ClaimBound:
		r.refuse(true, "", "the claim %s is not bound to a volume", name)
	case slices.Contains(claim.Status.AccessModes, corev1.ReadWriteOncePod):
		r.refuse(true, hintRestart, "the claim %s has the access mode ReadWriteOncePod, so the pod and its replacement cannot both mount it", name)
	case *cmp.Or(claim.Spec.VolumeMode, new(corev1.PersistentVolumeFilesystem)) != corev1.PersistentVolumeFilesystem:
		r.refuse(true, hintRestart, "the claim %s is a block device", name)
	case v.PersistentVolumeClaim != nil:
		r.refuse(v.PersistentVolumeClaim.ReadOnly, "set readOnly in the volumeMounts instead", "the pod attaches the claim %s read-only, so its copy could not be written", name)
	}
}

// useClaims substitutes claims by name.
func useClaims(s *corev1.PodSpec, claims map[string]string) {
	for _, v := range s.Volumes {
		if c := v.PersistentVolumeClaim; c != nil {
			c.ClaimName = cmp.Or(claims[c.ClaimName], c.ClaimName)
		}
	}
	// By default, the kubelet would change the group and mode of all files under the running processes.
	if c := s.SecurityContext; len(claims) > 0 && c != nil && c.FSGroup != nil {
		c.FSGroupChangePolicy = new(corev1.FSGroupChangeOnRootMismatch)
	}
}

// Trial returns a twin of a replacement, on the same node and with the same claims. No Service selects it, and
// the kubelet cannot create its containers, because they refer to a missing ConfigMap.
func Trial(replacement *corev1.Pod, name string, owner metav1.OwnerReference) (*corev1.Pod, error) {
	pod, err := Replacement(replacement, Request{Name: name, Owner: owner, Node: replacement.Spec.NodeName, Now: time.Now()})
	pod.Labels = nil
	for i, v := range pod.Spec.Volumes {
		if v.Ephemeral != nil {
			pod.Spec.Volumes[i].VolumeSource = corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: ClaimOf(replacement.Name, v)}}
		}
	}
	for _, c := range containersIn(&pod.Spec) {
		c.EnvFrom = append(c.EnvFrom, corev1.EnvFromSource{ConfigMapRef: &corev1.ConfigMapEnvSource{LocalObjectReference: corev1.LocalObjectReference{Name: name}}})
	}
	return pod, err
}

// probesAnnotation has the startup and liveness probes that a temporary pod lacks, by container.
const probesAnnotation = "pagurus.io/original-probes"

type probes map[string][2]*corev1.Probe

func removeProbes(pod *corev1.Pod) error {
	all := make(probes)
	for _, c := range containersIn(&pod.Spec) {
		all[c.Name], c.StartupProbe, c.LivenessProbe = [2]*corev1.Probe{c.StartupProbe, c.LivenessProbe}, nil, nil
	}
	encoded, err := json.Marshal(all)
	pod.Annotations[probesAnnotation] = string(encoded)
	return err
}

func restoreProbes(pod, temporary *corev1.Pod) error {
	var all probes
	if err := json.Unmarshal([]byte(cmp.Or(temporary.Annotations[probesAnnotation], "null")), &all); err != nil {
		return fmt.Errorf("decoding the annotation %s: %w", probesAnnotation, err)
	}
	for _, c := range containersIn(&pod.Spec) {
		c.StartupProbe, c.LivenessProbe = cmp.Or(c.StartupProbe, all[c.Name][0]), cmp.Or(c.LivenessProbe, all[c.Name][1])
	}
	return nil
}
