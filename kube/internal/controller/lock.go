package controller

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

const (
	// lockTestAnnotation asks the admission policy to deny a pod if it sees a certain lock. Its value is UID/OWNER-UID.
	lockTestAnnotation = "pagurus.io/lock-test"
	lockPolicy         = "pagurus-owner-lock"
	// propagation is how long other API servers, and the owner's controller, get to see a change.
	propagation = time.Second
)

func (m *migration) lock() {
	kind, uid := podspec.Controller(m.status.Owners)
	if m.status.Lock = (&v1alpha1.Lock{OwnerUID: uid, Since: metav1.NowMicro()}); kind == podspec.StatefulSet {
		m.status.Lock.PodName = m.Spec.PodName
	}
}

// awaitPolicy waits until the admission policy knows the saved lock, or that there is none. like is a pod that admission accepts.
func (m *migration) awaitPolicy(ctx context.Context, like *corev1.Pod) error {
	lock := cmp.Or(m.status.Lock, new(v1alpha1.Lock))
	if time.Since(lock.Since.Time) < propagation {
		return waitFor("the admission policy %s", lockPolicy)
	}
	probe := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: m.Namespace, Name: like.Name, Labels: like.Labels, Annotations: like.Annotations}, Spec: like.Spec}
	probe = probe.DeepCopy()
	probe.Spec.EphemeralContainers = nil
	metav1.SetMetaDataAnnotation(&probe.ObjectMeta, lockTestAnnotation, fmt.Sprint(m.UID, "/", lock.OwnerUID))
	switch err := m.kube.Create(ctx, probe, client.DryRunAll); {
	case err == nil || apierrors.IsAlreadyExists(err):
		return waitFor("the admission policy %s", lockPolicy)
	case !strings.Contains(err.Error(), lockPolicy):
		return err
	}
	return nil
}
