package dependents

import (
	"context"
	"encoding/json"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"

	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

// A Webhook corrects new references to a pod that has migrated, whose objects would be garbage-collected at once. It denies nothing.
type Webhook struct {
	Client client.Reader // without a cache
}

// Handle implements [admission.Handler].
func (w Webhook) Handle(ctx context.Context, req admission.Request) admission.Response {
	var object metav1.PartialObjectMetadata
	err := json.Unmarshal(req.Object.Raw, &object)
	response, owners := admission.Allowed(""), object.OwnerReferences
	for _, o := range object.OwnerReferences {
		if o.APIVersion != "v1" || o.Kind != "Pod" || err != nil {
			continue
		}
		var pod *metav1.PartialObjectMetadata
		if pod, err = w.successor(ctx, req.Namespace, o); pod != nil {
			owners, _ = substitute(owners, o.UID, pod)
			response = admission.Patched("", webhook.JSONPatchOp{Operation: "replace", Path: ownersPath, Value: owners})
		}
	}
	if err != nil && !apierrors.IsForbidden(err) { // no pod migrates in such a namespace
		return response.WithWarnings(fmt.Sprint("Pagurus cannot tell whether the owner has migrated: ", err))
	}
	return response
}

// successor returns the pod that runs an owner's processes, or nil if the owner has not migrated.
func (w Webhook) successor(ctx context.Context, namespace string, o metav1.OwnerReference) (latest *metav1.PartialObjectMetadata, err error) {
	owner := &metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}}
	if err := client.IgnoreNotFound(w.Client.Get(ctx, client.ObjectKey{Namespace: namespace, Name: o.Name}, owner)); err != nil || owner.UID == o.UID && !podspec.Superseded(owner) {
		return nil, err
	}
	pods := &metav1.PartialObjectMetadataList{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "PodList"}}
	err = w.Client.List(ctx, pods, client.InNamespace(namespace))
	for _, pod := range pods.Items {
		if podspec.Succeeds(&pod, o.UID) && (latest == nil || podspec.Succeeds(&pod, latest.UID)) {
			latest = &pod
		}
	}
	return latest, err
}
