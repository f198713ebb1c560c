package claims

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

// stale returns the claim of the old volume. It has no UID once it is gone.
func (m Move) stale(ctx context.Context) (*corev1.PersistentVolumeClaim, error) {
	original, err := m.original()
	if err != nil {
		return nil, err
	}
	claim, err := m.claim(ctx, original.Name)
	if claim.UID != original.UID {
		claim = new(corev1.PersistentVolumeClaim)
	}
	return claim, err
}

// Record updates the record of the claim, for as long as that exists.
func (m Move) Record(ctx context.Context) error {
	claim, err1 := m.stale(ctx)
	temporary, err2 := m.claim(ctx, m.TemporaryClaim)
	if err := cmp.Or(err1, err2); err != nil || claim.UID == "" {
		return err
	}
	if err := m.record(claim); err != nil || m.Ephemeral || !m.created(temporary) {
		return err
	}
	return edit(ctx, m.Client, temporary, func() { temporary.OwnerReferences = m.witnessed(claim) })
}

// Retire deletes the claim, and keeps its volume. The claim stays Terminating until the source pod has ended.
func (m Move) Retire(ctx context.Context) error {
	claim, err := m.stale(ctx)
	if err != nil || claim.UID == "" {
		return err
	}
	if err := m.editVolume(ctx, m.From, setAside); client.IgnoreNotFound(err) != nil {
		return err
	}
	if m.Ephemeral && m.Migration.Status.Phase == v1alpha1.HandingOver { // Kubernetes would create it again until its pod is deleted
		return nil
	}
	return m.delete(ctx, claim)
}

// Reserve takes the new volume from the temporary claim, which turns Lost. Its pod keeps its mount.
func (m Move) Reserve(ctx context.Context) error {
	if err := m.Retire(ctx); err != nil || m.Rebound {
		return err
	}
	volume, err1 := m.volume(ctx, m.To)
	claim, err2 := m.claim(ctx, m.Claim) // second, because Kubernetes may be binding the two
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	return edit(ctx, m.Client, volume, func() {
		if r := volume.Spec.ClaimRef; r == nil || r.Name != m.Claim || r.UID != claim.UID {
			volume.Spec.ClaimRef = &corev1.ObjectReference{APIVersion: "v1", Kind: "PersistentVolumeClaim", Namespace: m.Migration.Namespace, Name: m.Claim}
			delete(volume.Annotations, byControllerAnnotation) // or Kubernetes may undo the reservation
		}
	})
}

// Bind returns nil once the claim exists again, and is bound to the new volume.
func (m Move) Bind(ctx context.Context) error {
	if err := m.Reserve(ctx); err != nil || m.Rebound {
		return err
	}
	original, err1 := m.original()
	claim, err2 := m.claim(ctx, m.Claim)
	switch {
	case err1 != nil || err2 != nil:
		return cmp.Or(err1, err2)
	case claim.DeletionTimestamp != nil:
		user, err := m.unprotect(ctx, claim.Name)
		if user != "" {
			return Pending(fmt.Sprintf("pod %s to release the claim %s", user, claim.Name))
		}
		return cmp.Or[error](err, Pending("the deletion of the old claim "+claim.Name))
	case claim.UID == "":
		claim = m.like(original, m.Claim)
		if claim.Spec.VolumeName = m.To; original.Annotations[nodeAnnotation] != "" {
			claim.Annotations[nodeAnnotation] = m.Migration.Status.Pod.Node
		}
		if err := m.Client.Create(ctx, claim); err != nil {
			return fmt.Errorf("creating the claim %s for volume %s: %w", m.Claim, m.To, err)
		}
	case claim.Spec.VolumeName != m.To && claim.Spec.VolumeName != "":
		return fmt.Errorf("the claim %s was created again with volume %s, but the data is on %s; delete that claim", m.Claim, claim.Spec.VolumeName, m.To)
	case claim.Status.Phase == corev1.ClaimBound:
		return nil
	}
	return Pending(fmt.Sprintf("the claim %s to be bound to volume %s", m.Claim, m.To))
}

// unprotect lets a deleted claim go, or returns a pod that still uses it. Kubernetes would also wait for pods that have ended, such as a Job's.
func (m Move) unprotect(ctx context.Context, name string) (user string, err error) {
	claim, err1 := m.claim(ctx, name)
	user, err2 := m.user(ctx, name, func(p *corev1.Pod) bool { return p.Spec.NodeName == "" })
	if err := cmp.Or(err1, err2); err != nil || user != "" || claim.DeletionTimestamp == nil {
		return user, err
	}
	return "", client.IgnoreNotFound(edit(ctx, m.Client, claim, func() { controllerutil.RemoveFinalizer(claim, protectionFinalizer) }))
}

// Settle ends a move that is Rebound. ending says that the pod's controller is being deleted with its dependents.
// The old volume is kept until a time, or without limit if that is zero.
func (m Move) Settle(ctx context.Context, ending bool, keepUntil time.Time) error {
	original, err1 := m.original()
	claim, err2 := m.claim(ctx, m.Claim)
	temporary, err3 := m.claim(ctx, m.TemporaryClaim)
	if err := cmp.Or(err1, err2, err3); err != nil {
		return err
	} else if !m.created(temporary) {
		temporary = new(corev1.PersistentVolumeClaim)
	}
	owners := slices.Clone(temporary.OwnerReferences)
	if controller := metav1.GetControllerOf(&metav1.ObjectMeta{OwnerReferences: m.Migration.Status.Owners}); ending && controller != nil {
		owners = append(owners, slices.DeleteFunc(original.OwnerReferences, func(o metav1.OwnerReference) bool { return o.UID != controller.UID })...)
	}
	if err := m.restoreMetadata(ctx, claim, original, owners); err != nil {
		return err
	}
	if err := m.settleVolumes(ctx, keepUntil); err != nil {
		return err
	}
	if err := m.delete(ctx, temporary); err != nil || temporary.UID == "" {
		return err
	}
	_, err := m.unprotect(ctx, temporary.Name)
	return err
}

func (m Move) restoreMetadata(ctx context.Context, claim, original *corev1.PersistentVolumeClaim, owners []metav1.OwnerReference) error {
	switch {
	case !m.created(claim):
		return nil
	case m.Ephemeral && metav1.GetControllerOf(claim) == nil: // its pod has ended
		return m.delete(ctx, claim)
	}
	return client.IgnoreNotFound(edit(ctx, m.Client, claim, func() {
		for _, o := range owners {
			known := slices.ContainsFunc(claim.OwnerReferences, func(own metav1.OwnerReference) bool { return own.UID == o.UID })
			if !known && !m.Ephemeral && (o.Controller == nil || !*o.Controller || metav1.GetControllerOf(claim) == nil) {
				claim.OwnerReferences = append(claim.OwnerReferences, o)
			}
		}
		claim.OwnerReferences = slices.DeleteFunc(claim.OwnerReferences, func(o metav1.OwnerReference) bool { return o.UID == m.Migration.UID })
		claim.ManagedFields = original.ManagedFields // or a server-side apply would conflict with this controller
		delete(claim.Annotations, creatorAnnotation)
	}))
}

// settleVolumes gives the new volume the old one's reclaim policy, which an administrator may have chosen for this claim.
func (m Move) settleVolumes(ctx context.Context, keepUntil time.Time) error {
	var policy corev1.PersistentVolumeReclaimPolicy
	err := m.editVolume(ctx, m.From, func(v *corev1.PersistentVolume) {
		if policy = ownPolicy(v); v.Labels[ReplacedLabel] != "" && policy != corev1.PersistentVolumeReclaimRetain && !keepUntil.IsZero() {
			v.Annotations[untilAnnotation], m.KeptUntil = keepUntil.UTC().Format(time.RFC3339), new(metav1.NewTime(keepUntil))
		}
	})
	if client.IgnoreNotFound(err) != nil {
		return err
	}
	return client.IgnoreNotFound(m.editVolume(ctx, m.To, func(v *corev1.PersistentVolume) {
		if policy == "" || policy != corev1.PersistentVolumeReclaimRetain && v.Annotations[provisionedAnnotation] == "" {
			policy = ownPolicy(v)
		}
		release(v, policy)
	}))
}

// Abandon ends a move in a namespace that is being deleted, where no claim can be created or read. Each volume gets its reclaim policy.
func (m Move) Abandon(ctx context.Context, keepUntil time.Time) error {
	if m.To == "" {
		return nil
	}
	err := m.editVolume(ctx, m.To, func(v *corev1.PersistentVolume) {
		if r := v.Spec.ClaimRef; r != nil && r.UID == "" { // with the UID of no claim, a reserved volume is released
			r.UID = m.Migration.UID
		}
	})
	return cmp.Or(client.IgnoreNotFound(err), m.settleVolumes(ctx, keepUntil))
}
