// Package endpoints is the admission webhook that keeps clients from the idle pod of a migration. Most Services omit that pod
// because it is not ready; one with publishNotReadyAddresses would not. Any goroutine may call it.
package endpoints

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/controller"
)

// A Webhook edits EndpointSlices and Endpoints, and denies nothing. Nothing has to be undone: their controllers
// write them again when the replacement becomes ready, and when either pod is deleted.
type Webhook struct {
	Client client.Reader // without a cache
}

type endpoint struct {
	TargetRef corev1.ObjectReference `json:"targetRef"`
}

// An object has the fields of an EndpointSlice or of Endpoints.
type object struct {
	Endpoints []endpoint `json:"endpoints"`
	Subsets   []struct {
		Addresses         []endpoint `json:"addresses"`
		NotReadyAddresses []endpoint `json:"notReadyAddresses"`
	} `json:"subsets"`
}

// Handle implements [admission.Handler].
func (w Webhook) Handle(ctx context.Context, req admission.Request) admission.Response {
	var o object
	var all v1alpha1.PodMigrationList
	err := json.Unmarshal(req.Object.Raw, &o)
	if err == nil {
		err = w.Client.List(ctx, &all, client.InNamespace(req.Namespace), client.HasLabels{controller.ActiveLabel})
	}
	if err != nil {
		return admission.Allowed("").WithWarnings(fmt.Sprint("Pagurus cannot tell which endpoints are migrating: ", err))
	}
	return admission.Patched("", o.hide(func(e endpoint) bool {
		return e.TargetRef.UID != "" && slices.ContainsFunc(all.Items, func(m v1alpha1.PodMigration) bool { return idlePod(&m.Status) == e.TargetRef.UID })
	})...)
}

// idlePod returns the replacement before the commit, and the source after the hand-over. In between, both answer.
func idlePod(s *v1alpha1.Status) types.UID {
	switch {
	case s.Pod.UID != s.Step.Replacement.UID:
		return s.Step.Replacement.UID
	case s.Step.HandedOver != nil:
		return s.Step.Source.UID
	}
	return ""
}

func (o *object) hide(idle func(endpoint) bool) (patch []webhook.JSONPatchOp) {
	for i, e := range o.Endpoints {
		if idle(e) {
			patch = append(patch, webhook.JSONPatchOp{Operation: "add", Path: fmt.Sprintf("/endpoints/%d/conditions/ready", i), Value: false})
		}
	}
	for i, subset := range slices.Backward(o.Subsets) {
		left := len(subset.Addresses) + len(subset.NotReadyAddresses)
		for j, e := range slices.Backward(subset.Addresses) {
			if !idle(e) {
				continue
			}
			path := fmt.Sprint("/subsets/", i)
			if left--; left > 0 { // an empty subset is invalid
				path += fmt.Sprint("/addresses/", j)
			}
			patch = append(patch, webhook.JSONPatchOp{Operation: "remove", Path: path})
		}
	}
	return patch
}
