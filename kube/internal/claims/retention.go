package claims

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/internal/wait"
)

// These are set on PersistentVolumes, and are a stored format.
const (
	// ReplacedLabel marks an old volume. Its value is the UID of the claim that it had.
	ReplacedLabel = "pagurus.io/replaced"
	// policyAnnotation has a volume's own reclaim policy while that is set to Retain.
	policyAnnotation = "pagurus.io/reclaim-policy"
	// untilAnnotation has the time at which an old volume gets that policy back.
	untilAnnotation = "pagurus.io/keep-until"
)

func ownPolicy(v *corev1.PersistentVolume) corev1.PersistentVolumeReclaimPolicy {
	return cmp.Or(corev1.PersistentVolumeReclaimPolicy(v.Annotations[policyAnnotation]), v.Spec.PersistentVolumeReclaimPolicy)
}

// retain makes a volume outlive its claim.
func retain(v *corev1.PersistentVolume) {
	if v.Labels[ReplacedLabel] != "" && !isSetAside(v) { // an administrator has put it to use again
		release(v, v.Spec.PersistentVolumeReclaimPolicy)
	}
	metav1.SetMetaDataAnnotation(&v.ObjectMeta, policyAnnotation, string(ownPolicy(v)))
	v.Spec.PersistentVolumeReclaimPolicy = corev1.PersistentVolumeReclaimRetain
}

// setAside retains and labels a volume that no claim will have.
func setAside(v *corev1.PersistentVolume) {
	if retain(v); v.Spec.ClaimRef != nil {
		metav1.SetMetaDataLabel(&v.ObjectMeta, ReplacedLabel, string(v.Spec.ClaimRef.UID))
	}
}

func isSetAside(v *corev1.PersistentVolume) bool {
	return v.Spec.ClaimRef != nil && v.Labels[ReplacedLabel] == string(v.Spec.ClaimRef.UID)
}

// release undoes retain and setAside.
func release(v *corev1.PersistentVolume, policy corev1.PersistentVolumeReclaimPolicy) {
	v.Spec.PersistentVolumeReclaimPolicy = policy
	delete(v.Labels, ReplacedLabel)
	delete(v.Annotations, policyAnnotation)
	delete(v.Annotations, untilAnnotation)
}

// A Sweeper gives old volumes their reclaim policy back when their time has passed.
type Sweeper struct{ Client client.Client }

// Start runs until ctx ends.
func (s Sweeper) Start(ctx context.Context) error {
	for wait.Sleep(ctx, 30*time.Second) {
		enabled, err := Enabled(ctx, s.Client)
		if enabled {
			err = s.Sweep(ctx, time.Now())
		}
		if err != nil {
			slog.Warn("cannot reclaim old volumes", "error", err)
		}
	}
	return nil
}

// Sweep leaves a volume that has had another claim since, or has no valid time.
func (s Sweeper) Sweep(ctx context.Context, now time.Time) error {
	var all corev1.PersistentVolumeList
	err := s.Client.List(ctx, &all, client.HasLabels{ReplacedLabel})
	for _, v := range all.Items {
		until, invalid := time.Parse(time.RFC3339, v.Annotations[untilAnnotation])
		if invalid == nil && now.After(until) && isSetAside(&v) && v.Status.Phase == corev1.VolumeReleased {
			err = errors.Join(err, edit(ctx, s.Client, &v, func() { v.Spec.PersistentVolumeReclaimPolicy = ownPolicy(&v) }))
		}
	}
	return err
}
