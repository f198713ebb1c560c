package claims

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

const (
	// LockPolicy is the admission policy that denies other pods and claims meanwhile.
	LockPolicy = "pagurus-claim-lock"
	// creatorAnnotation has the UID of the PodMigration, and exempts a claim from that policy.
	creatorAnnotation = "pagurus.io/created-for"

	// Kubernetes sets these.
	protectionFinalizer    = "kubernetes.io/pvc-protection"
	boundAnnotation        = "pv.kubernetes.io/bind-completed"
	byControllerAnnotation = "pv.kubernetes.io/bound-by-controller"
	provisionedAnnotation  = "pv.kubernetes.io/provisioned-by"
	nodeAnnotation         = "volume.kubernetes.io/selected-node"
)

// Enabled reports whether the chart has granted the rights on volumes. Unlike a flag, they apply to all replicas at once.
func Enabled(ctx context.Context, kube client.Client) (bool, error) {
	var review authorizationv1.SelfSubjectAccessReview
	review.Spec.ResourceAttributes = &authorizationv1.ResourceAttributes{Verb: "patch", Resource: "persistentvolumes"}
	err := kube.Create(ctx, &review)
	return review.Status.Allowed, err
}

// A Move is one claim of a PodMigration.
type Move struct {
	*v1alpha1.Volume
	Client    client.Client // without a cache
	Migration *v1alpha1.PodMigration
}

// Pending is the error of a step that waits for something.
type Pending string

func (p Pending) Error() string { return "waiting for " + string(p) }

// A Refusal is the error of a claim that cannot migrate.
type Refusal struct{ Detail, Hint string }

func (r *Refusal) Error() string { return r.Detail }

func refuse(hint, format string, args ...any) error {
	return &Refusal{fmt.Sprintf(format, args...), hint}
}

// claim returns one without a UID if it does not exist.
func (m Move) claim(ctx context.Context, name string) (*corev1.PersistentVolumeClaim, error) {
	claim := new(corev1.PersistentVolumeClaim)
	return claim, client.IgnoreNotFound(m.Client.Get(ctx, client.ObjectKey{Namespace: m.Migration.Namespace, Name: name}, claim))
}

func (m Move) volume(ctx context.Context, name string) (*corev1.PersistentVolume, error) {
	volume := new(corev1.PersistentVolume)
	return volume, m.Client.Get(ctx, client.ObjectKey{Name: name}, volume)
}

func (m Move) record(claim *corev1.PersistentVolumeClaim) error {
	manifest, err := json.Marshal(claim)
	m.Manifest = string(manifest)
	return err
}

// original returns the claim as it was last recorded.
func (m Move) original() (*corev1.PersistentVolumeClaim, error) {
	claim := new(corev1.PersistentVolumeClaim)
	return claim, json.Unmarshal([]byte(m.Manifest), claim)
}

// like returns an unbound claim with the labels, annotations and spec of another.
func (m Move) like(original *corev1.PersistentVolumeClaim, name string) *corev1.PersistentVolumeClaim {
	o := original.DeepCopy()
	claim := &corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Namespace: o.Namespace, Name: name, Labels: o.Labels, Annotations: o.Annotations}, Spec: o.Spec}
	delete(claim.Annotations, boundAnnotation)
	delete(claim.Annotations, nodeAnnotation)
	metav1.SetMetaDataAnnotation(&claim.ObjectMeta, creatorAnnotation, string(m.Migration.UID))
	claim.Spec.VolumeName = ""
	return claim
}

func (m Move) created(claim *corev1.PersistentVolumeClaim) bool {
	return claim.Annotations[creatorAnnotation] == string(m.Migration.UID)
}

func (m Move) asOwner() metav1.OwnerReference {
	return metav1.OwnerReference{APIVersion: v1alpha1.GroupVersion.String(), Kind: "PodMigration", Name: m.Migration.Name, UID: m.Migration.UID}
}

// user returns the name of a pod that uses a claim and has not ended, or "".
func (m Move) user(ctx context.Context, claim string, ignore func(*corev1.Pod) bool) (string, error) {
	var pods corev1.PodList
	err := m.Client.List(ctx, &pods, client.InNamespace(m.Migration.Namespace))
	for _, p := range pods.Items {
		if !podspec.Ended(&p) && !ignore(&p) && slices.ContainsFunc(p.Spec.Volumes, func(v corev1.Volume) bool { return podspec.ClaimOf(p.Name, v) == claim }) {
			return p.Name, nil
		}
	}
	return "", err
}

func (m Move) delete(ctx context.Context, claim *corev1.PersistentVolumeClaim) error {
	if claim.UID == "" || claim.DeletionTimestamp != nil {
		return nil
	}
	return client.IgnoreNotFound(m.Client.Delete(ctx, claim, client.Preconditions{UID: &claim.UID}))
}

// edit changes an object, unless it has changed since it was read.
func edit(ctx context.Context, kube client.Client, object client.Object, change func()) error {
	before := object.DeepCopyObject().(client.Object)
	if change(); equality.Semantic.DeepEqual(before, object) {
		return nil
	}
	return kube.Patch(ctx, object, client.MergeFromWithOptions(before, client.MergeFromWithOptimisticLock{}))
}

func (m Move) editVolume(ctx context.Context, name string, change func(*corev1.PersistentVolume)) error {
	volume, err := m.volume(ctx, name)
	if err != nil {
		return err
	}
	return edit(ctx, m.Client, volume, func() { change(volume) })
}
