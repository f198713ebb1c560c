package claims

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	binding "k8s.io/component-helpers/storage/volume"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

const hintRestart = "let Kubernetes restart the pod"

// Plan fills in the rest of a Volume that has its names, and changes nothing.
func (m Move) Plan(ctx context.Context, claim *corev1.PersistentVolumeClaim) error {
	class := binding.GetPersistentVolumeClaimClass(claim)
	if class == "" {
		return refuse(hintRestart, "the claim %s has no StorageClass that could provide a second volume", claim.Name)
	}
	if err := m.Client.Get(ctx, client.ObjectKey{Name: class}, new(storagev1.StorageClass)); apierrors.IsNotFound(err) {
		return refuse("create it", "the StorageClass %s of the claim %s does not exist", class, claim.Name)
	} else if err != nil {
		return err
	}
	volume, err := m.volume(ctx, claim.Spec.VolumeName)
	if err != nil {
		return err
	}
	m.From = volume.Name
	if m.FromPath, err = hostPath(volume); err != nil {
		return err
	}
	return cmp.Or(m.record(claim), m.checkOriginal(ctx), m.create(ctx, client.DryRunAll))
}

// Unavailable predicts why a node could not have the new volume, or returns "".
func (m Move) Unavailable(ctx context.Context, node *corev1.Node) (string, error) {
	var class storagev1.StorageClass
	var all corev1.PersistentVolumeList
	original, err := m.original()
	if err == nil {
		err = m.Client.Get(ctx, client.ObjectKey{Name: binding.GetPersistentVolumeClaimClass(original)}, &class)
	}
	allowed := len(class.AllowedTopologies) == 0 || slices.ContainsFunc(class.AllowedTopologies, func(term corev1.TopologySelectorTerm) bool {
		return !slices.ContainsFunc(term.MatchLabelExpressions, func(e corev1.TopologySelectorLabelRequirement) bool {
			return !slices.Contains(e.Values, node.Labels[e.Key])
		})
	})
	if err != nil || allowed && class.Provisioner != binding.NotSupportedProvisioner {
		return "", err
	}
	err = m.Client.List(ctx, &all)
	for _, v := range all.Items {
		if match, err := binding.FindMatchingVolume(m.like(original, m.TemporaryClaim), []*corev1.PersistentVolume{&v}, node, nil, true, true); err != nil || match != nil {
			return "", err
		}
	}
	return fmt.Sprintf("%s has no available persistent volume of the class %s", node.Name, class.Name), err
}

// NamesVolume reports a claim whose author has set spec.volumeName.
func NamesVolume(claim *corev1.PersistentVolumeClaim) bool {
	return claim.Annotations[byControllerAnnotation] == ""
}

// hostPath returns "" for a volume that the kubelet mounts.
func hostPath(volume *corev1.PersistentVolume) (string, error) {
	switch s := &volume.Spec; {
	case s.HostPath != nil && s.NodeAffinity == nil:
		return "", refuse(hintRestart, "the hostPath volume %s has no node affinity, so a later pod could start on a node without its data", volume.Name)
	case s.HostPath != nil:
		return path.Clean(s.HostPath.Path), nil
	case s.CSI != nil, s.Local != nil, volume.Annotations["pv.kubernetes.io/migrated-to"] != "":
		return "", nil
	}
	return "", refuse(hintRestart, "the volume %s has another type than csi, local and hostPath", volume.Name)
}

// checkOriginal refuses a claim that could not be replaced after the commit.
func (m Move) checkOriginal(ctx context.Context) error {
	original, err := m.original()
	if err != nil {
		return err
	}
	claim, err1 := m.claim(ctx, original.Name)
	other, err2 := m.user(ctx, original.Name, func(p *corev1.Pod) bool { return p.UID == m.Migration.Status.Source.UID })
	unknown := slices.DeleteFunc(claim.Finalizers, func(f string) bool { return f == protectionFinalizer })
	switch {
	case err1 != nil || err2 != nil:
		return cmp.Or(err1, err2)
	case claim.UID != original.UID || claim.DeletionTimestamp != nil:
		return refuse("", "the claim %s is being deleted", original.Name)
	case other != "":
		return refuse("wait until that pod has ended", "pod %s also uses the claim %s", other, claim.Name)
	case len(unknown) > 0:
		return refuse("wait until its controller has removed it", "the claim %s has the finalizer %s", claim.Name, unknown[0])
	}
	return nil
}

// Provision creates the temporary claim, once the lock is in force.
func (m Move) Provision(ctx context.Context) error {
	original, err1 := m.original()
	temporary, err2 := m.claim(ctx, m.TemporaryClaim)
	if err := cmp.Or(err1, err2); err != nil || m.created(temporary) {
		return err
	}
	probe := m.like(original, m.Claim)
	delete(probe.Annotations, creatorAnnotation)
	if err := m.Client.Create(ctx, probe, client.DryRunAll); err == nil || !strings.Contains(err.Error(), LockPolicy) {
		return Pending("the admission policy " + LockPolicy)
	}
	return m.create(ctx)
}

func (m Move) create(ctx context.Context, options ...client.CreateOption) error {
	original, err := m.original()
	if err != nil {
		return err
	}
	claim := m.like(original, m.TemporaryClaim)
	claim.Spec.DataSource, claim.Spec.DataSourceRef, claim.OwnerReferences = nil, nil, m.witnessed(original)
	err = m.Client.Create(ctx, claim, options...)
	if apierrors.IsForbidden(err) || apierrors.IsInvalid(err) || apierrors.IsBadRequest(err) || apierrors.IsAlreadyExists(err) {
		return refuse("quotas and policies must admit a second claim like it", "cannot create a temporary copy of the claim %s: %v", original.Name, err)
	}
	return err
}

// witnessed returns the owners of the temporary claim. While the claim itself does not exist, the garbage collector and
// package dependents keep them current there. A StatefulSet sets those of its retention policy by itself.
func (m Move) witnessed(original *corev1.PersistentVolumeClaim) []metav1.OwnerReference {
	kind, uid := podspec.Controller(m.Migration.Status.Owners)
	return append(slices.DeleteFunc(slices.Clone(original.OwnerReferences), func(o metav1.OwnerReference) bool {
		return m.Ephemeral || kind == podspec.StatefulSet && (o.UID == uid || o.Kind == "Pod")
	}), m.asOwner())
}

// GiveTo makes a replacement the owner of its ephemeral claim, without which it cannot start.
func (m Move) GiveTo(ctx context.Context, pod *corev1.Pod) error {
	if !m.Ephemeral {
		return nil
	}
	claim, err := m.claim(ctx, pod.Name+"-"+m.Name)
	if err != nil || !m.created(claim) {
		return err
	}
	return edit(ctx, m.Client, claim, func() {
		claim.OwnerReferences = []metav1.OwnerReference{*metav1.NewControllerRef(pod, corev1.SchemeGroupVersion.WithKind("Pod")), m.asOwner()}
	})
}

// HasNode reports whether the scheduler has chosen the node of the new volume.
func (m Move) HasNode(ctx context.Context) (bool, error) {
	claim, err := m.claim(ctx, m.TemporaryClaim)
	return claim.Annotations[nodeAnnotation] != "", err
}

// Provisioned returns the name of the new volume.
func (m Move) Provisioned(ctx context.Context) (string, error) {
	switch claim, err := m.claim(ctx, m.TemporaryClaim); {
	case err != nil:
		return "", err
	case !m.created(claim) || claim.DeletionTimestamp != nil:
		return "", refuse("try again", "the temporary claim %s was deleted", m.TemporaryClaim)
	case claim.Status.Phase != corev1.ClaimBound:
		return "", Pending(fmt.Sprint("a volume for the claim ", m.TemporaryClaim))
	default:
		return claim.Spec.VolumeName, nil
	}
}

// Secure notes the new volume, and makes it outlive its claim.
func (m Move) Secure(ctx context.Context) error {
	name, err := m.Provisioned(ctx)
	if err != nil {
		return err
	}
	volume, err := m.volume(ctx, name)
	if err == nil {
		m.To = name
		m.ToPath, err = hostPath(volume)
	}
	if err := cmp.Or(err, m.checkOriginal(ctx)); err != nil {
		return err
	}
	return edit(ctx, m.Client, volume, func() { retain(volume) })
}

// Discard undoes Provision and Secure. If it is not certain that the migration has aborted, the new volume stays.
func (m Move) Discard(ctx context.Context, certain bool) error {
	claim, err := m.claim(ctx, m.TemporaryClaim)
	if err != nil {
		return err
	} else if !m.created(claim) {
		claim = new(corev1.PersistentVolumeClaim)
	}
	m.To = cmp.Or(m.To, claim.Spec.VolumeName)
	if err := m.discardVolume(ctx, certain); err != nil {
		return err
	}
	return m.delete(ctx, claim)
}

func (m Move) discardVolume(ctx context.Context, certain bool) error {
	if m.To == "" {
		return nil
	}
	return client.IgnoreNotFound(m.editVolume(ctx, m.To, func(v *corev1.PersistentVolume) {
		switch {
		case v.Spec.ClaimRef == nil || v.Spec.ClaimRef.Name != m.TemporaryClaim:
		case !certain:
			setAside(v)
		case v.Annotations[provisionedAnnotation] != "" && !v.CreationTimestamp.Before(&m.Migration.CreationTimestamp):
			release(v, corev1.PersistentVolumeReclaimDelete) // it has never had anything but a partial copy
		default:
			release(v, ownPolicy(v))
		}
	}))
}
