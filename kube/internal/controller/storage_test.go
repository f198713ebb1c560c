package controller

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/claims"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

const (
	storageClass = "{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: simulated}, provisioner: example.com/simulated, volumeBindingMode: WaitForFirstConsumer}"
	claimSpec    = "spec: {storageClassName: simulated, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}"
	claimLabels  = "labels: {tier: gold}"

	namedClaim     = "persistentVolumeClaim: {claimName: data}"
	ephemeralClaim = "ephemeral: {volumeClaimTemplate: {metadata: {" + claimLabels + "}, " + claimSpec + "}}"
	claimTemplate  = "volumeClaimTemplates: [{metadata: {name: data, " + claimLabels + "}, " + claimSpec + "}]"
	deleteClaims   = "persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}"
)

func (w workload) with(volume string) workload {
	w.name, w.manifest = w.name+" with "+volume[:strings.Index(volume, ":")], strings.Replace(w.manifest, "containers:", "volumes: [{name: data, "+volume+"}], containers:", 1)
	return w
}

// A storage simulates a provisioner and the kubelets' mounts. Kubernetes's own controllers bind and protect the claims.
type storage struct {
	claims map[string]*corev1.PersistentVolumeClaim
	all    []corev1.PersistentVolume

	// claim is that of the first pod. first is its first volume, and current the one that has its data.
	claim, first, current string
	forging               bool // see forgeClaim
}

// mount returns the volume of a pod, which may have none, and whether the pod can start.
func (s *storage) mount(pod *corev1.Pod) (string, bool) {
	for _, v := range pod.Spec.Volumes {
		if name := podspec.ClaimOf(pod.Name, v); name != "" {
			c := s.claims[name]
			if c == nil || c.Status.Phase != corev1.ClaimBound || c.DeletionTimestamp != nil || v.Ephemeral != nil && !metav1.IsControlledBy(c, pod) {
				return "", false
			}
			return c.Spec.VolumeName, true
		}
	}
	return "", true
}

// mayReclaim reports that the claim would have been deleted without a migration too.
func (w *world) mayReclaim() bool {
	return strings.Contains(w.manifest, ephemeralClaim) && w.mayEnd || strings.Contains(w.manifest, deleteClaims) && w.replicas == 0
}

// createClaim gives the claim an owner, as an operator would.
func (w *world) createClaim() {
	if strings.Contains(w.manifest, namedClaim) {
		owner := w.create("{apiVersion: v1, kind: ConfigMap, metadata: {name: operator}}")
		w.create("{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, %s, ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: operator, uid: %s}]}, %s}", claimLabels, owner.GetUID(), claimSpec)
	}
}

// forgeClaim creates the claim as soon as its name is free, as its owner could while the admission policy is not in force.
func (w *world) forgeClaim() {
	const manifest = "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %s, %s, annotations: {pagurus.io/created-for: %s}}, %s}"
	if w.forging && w.claims[w.claim] == nil && !strings.Contains(w.manifest, ephemeralClaim) {
		_ = w.kube.Create(w.t.Context(), w.object(fmt.Sprintf(manifest, w.claim, claimLabels, w.migration.UID, claimSpec))) // the controller may be first
	}
}

// provision ignores failed writes, since the next tick repeats them.
func (w *world) provision() {
	if !strings.Contains(w.manifest, "name: data") {
		return
	}
	var requested corev1.PersistentVolumeClaimList
	var volumes corev1.PersistentVolumeList
	check(w.t, w.kube.List(w.t.Context(), &requested))
	check(w.t, w.kube.List(w.t.Context(), &volumes, client.MatchingLabels{"world": w.namespace}))
	w.claims, w.all = make(map[string]*corev1.PersistentVolumeClaim), volumes.Items
	for _, c := range requested.Items {
		reserved := slices.ContainsFunc(w.all, func(v corev1.PersistentVolume) bool {
			return v.Spec.ClaimRef.Name == c.Name && (v.Spec.ClaimRef.UID == "" || v.Spec.ClaimRef.UID == c.UID)
		})
		if w.claims[c.Name] = &c; c.Spec.StorageClassName != nil && c.Spec.VolumeName == "" && !reserved {
			_ = w.kube.Create(w.t.Context(), w.object(fmt.Sprintf(`{apiVersion: v1, kind: PersistentVolume,
				metadata: {name: pvc-%s, labels: {world: %s}, annotations: {pv.kubernetes.io/provisioned-by: example.com/simulated}},
				spec: {storageClassName: simulated, accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, persistentVolumeReclaimPolicy: Delete,
				csi: {driver: example.com, volumeHandle: %[1]s}, claimRef: {uid: %[1]s, namespace: %[2]s, name: %[3]s}}}`, c.UID, w.namespace, c.Name)))
		}
	}
	for _, v := range w.all {
		if v.Status.Phase == corev1.VolumeReleased && v.Spec.PersistentVolumeReclaimPolicy == corev1.PersistentVolumeReclaimDelete {
			if (v.Name == w.current || v.Name == w.first) && !w.mayReclaim() {
				w.fail("volume %s is reclaimed; the data was on %s, and is on %s", v.Name, w.first, w.current)
			}
			_ = w.kube.Delete(w.t.Context(), &v)
		}
	}
	w.forgeClaim()
}

func (w *world) checkMounts() {
	for _, p := range w.pods {
		s := w.sandbox(string(p.UID))
		uses := func(v corev1.Volume) bool { return v.Ephemeral == nil && podspec.ClaimOf(p.Name, v) == w.claim }
		if w.claim != "" && s.process != nil && (s.process == w.process || slices.ContainsFunc(p.Spec.Volumes, uses)) && s.volume != w.current {
			w.fail("pod %s runs on volume %s, but the data is on %s", p.Name, s.volume, w.current)
		}
	}
}

func (w *world) judgeStorage(original *corev1.PersistentVolumeClaim) {
	w.await("each volume to be in use, kept or reclaimed", func() bool {
		return !slices.ContainsFunc(w.all, func(v corev1.PersistentVolume) bool {
			if v.Name == w.first && w.first != w.current {
				return v.Status.Phase != corev1.VolumeReleased || v.Labels[claims.ReplacedLabel] == ""
			}
			ended := w.mayReclaim() && w.replicas == 0
			return ended || v.Name != w.current && !w.mayEnd && w.replicas == 1 || v.Status.Phase != corev1.VolumeBound || v.Spec.PersistentVolumeReclaimPolicy != corev1.PersistentVolumeReclaimDelete
		})
	})
	w.await("the temporary claim to go", func() bool { return w.claims[w.migration.Status.Volumes[0].TemporaryClaim] == nil })
	if !w.mayReclaim() && !strings.Contains(w.manifest, ephemeralClaim) {
		w.await("the claim's volume and metadata", func() bool {
			c := w.claims[w.claim]
			return c != nil && c.Spec.VolumeName == w.current && c.Labels["tier"] == "gold" && len(c.OwnerReferences) == len(original.OwnerReferences)
		})
	}
	if w.migration.Status.Phase == v1alpha1.Succeeded {
		sweeper, first := claims.Sweeper{Client: ownVolumes{w.r.Client, w.namespace}}, w.first
		check(w.t, sweeper.Sweep(w.t.Context(), time.Now()))
		w.pass(2)
		w.first = ""
		w.await("the end of the old volume's retention", func() bool {
			_ = sweeper.Sweep(w.t.Context(), time.Now().Add(2*w.r.KeepVolumes)) // it may lose a reply
			return !slices.ContainsFunc(w.all, func(v corev1.PersistentVolume) bool { return v.Name == first })
		})
	}
}

// ownVolumes keeps a sweeper from the volumes of other schedules.
type ownVolumes struct {
	client.Client
	world string
}

func (o ownVolumes) List(ctx context.Context, list client.ObjectList, options ...client.ListOption) error {
	return o.Client.List(ctx, list, append(options, client.MatchingLabels{"world": o.world})...)
}
