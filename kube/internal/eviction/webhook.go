// Package eviction is the admission webhook that turns evictions into migrations. It answers 429, which
// kubectl drain and autoscalers retry, until the pod is gone. Any goroutine may call it.
package eviction

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/budget"
	"github.com/pagurus-project/pagurus/kube/internal/controller"
	"github.com/pagurus-project/pagurus/kube/internal/metrics"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

// started begins the message by which the descheduler recognizes an eviction in the background.
const started = "Eviction triggered evacuation"

// A Webhook handles the evictions of the namespaces that have opted in.
type Webhook struct {
	Client    client.Client // without a cache
	Namespace string        // of the controller
	// Required denies the eviction of a pod that cannot migrate.
	Required bool

	starting sync.Mutex // a drain sends all its evictions at once
}

func retry(format string, args ...any) admission.Response {
	response := admission.Denied(fmt.Sprintf(format, args...))
	response.Result.Code, response.Result.Reason = http.StatusTooManyRequests, metav1.StatusReasonTooManyRequests
	return response
}

// Handle implements [admission.Handler].
func (w *Webhook) Handle(ctx context.Context, req admission.Request) admission.Response {
	var eviction policyv1.Eviction
	if err := json.Unmarshal(req.Object.Raw, &eviction); err != nil {
		return admission.Errored(http.StatusBadRequest, err)
	}
	options := cmp.Or(eviction.DeleteOptions, new(metav1.DeleteOptions))
	if req.DryRun != nil && *req.DryRun || len(options.DryRun) > 0 {
		return admission.Allowed("")
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second) // the API server would take silence for an outage, and evict
	defer cancel()
	key := client.ObjectKey{Namespace: req.Namespace, Name: req.Name}
	response, err := w.decide(ctx, key, cmp.Or(options.Preconditions, new(metav1.Preconditions)).UID)
	if err == nil && response.Allowed {
		var heir string
		if heir, err = w.evictHeir(ctx, key); heir != "" {
			return retry("%s: the processes now run in pod %s on the same node: %v", started, heir, cmp.Or[any](err, "it is leaving"))
		}
	}
	if apierrors.IsForbidden(err) {
		return retry("Pagurus has no access to the pods of namespace %s; %s", req.Namespace, controller.BindHint(w.Namespace, req.Namespace))
	} else if err != nil {
		return retry("Pagurus cannot decide yet: %v", err)
	}
	return response
}

func (w *Webhook) decide(ctx context.Context, key client.ObjectKey, uid *types.UID) (admission.Response, error) {
	w.starting.Lock()
	defer w.starting.Unlock()
	allow := admission.Allowed("")
	var all v1alpha1.PodMigrationList
	if err := w.Client.List(ctx, &all, client.InNamespace(key.Namespace)); err != nil {
		return allow, err
	}
	pod := new(corev1.Pod)
	if err := w.Client.Get(ctx, key, pod); client.IgnoreNotFound(err) != nil {
		return allow, err
	}
	if renamed, err := w.justArrived(ctx, pod, all.Items); err != nil || renamed && (uid == nil || *uid != pod.UID) {
		gone := admission.Denied("")
		gone.Result = &apierrors.NewNotFound(schema.GroupResource{Resource: "pods"}, pod.Name).ErrStatus
		return gone, err
	}
	for _, m := range all.Items {
		if m.Involves(key.Name) {
			return retry("%s: PodMigration %s is %s", started, m.Name, cmp.Or(m.Status.Phase, v1alpha1.Pending)), w.markEvicted(ctx, &m, pod)
		}
	}
	kind, _ := podspec.Controller(pod.OwnerReferences)
	if uid != nil && *uid != pod.UID || pod.DeletionTimestamp != nil || pod.Status.Phase != corev1.PodRunning || kind == podspec.DaemonSet {
		return allow, nil
	}
	failure := cmp.Or(controller.Returned(all.Items, pod), verdict(controller.Attempts(all.Items, string(pod.UID))))
	switch busy, err := budget.Exhausted(ctx, w.Client, pod, all.Items, failure != ""); {
	case failure != "" && w.Required:
		return retry("the namespace requires migration, but pod %s cannot migrate: %s", pod.Name, failure), nil
	case err != nil || busy != "":
		return retry("the disruption budget %s is waiting for the migration of another pod", busy), err
	case failure != "":
		metrics.Fallbacks.Inc()
		return allow.WithWarnings(migrate.Clip(fmt.Sprintf("evicting pod %s, which cannot migrate: %s", pod.Name, strings.Join(strings.Fields(failure), " ")), 250)), nil
	}
	name := nextName(pod, all.Items)
	m := &v1alpha1.PodMigration{
		ObjectMeta: metav1.ObjectMeta{Namespace: pod.Namespace, Name: name, Labels: map[string]string{v1alpha1.EvictionLabel: "true"}},
		Spec:       v1alpha1.Spec{PodName: pod.Name, PodUID: string(pod.UID)},
	}
	return retry("%s: PodMigration %s is %s", started, name, v1alpha1.Pending), client.IgnoreAlreadyExists(w.Client.Create(ctx, m))
}

// markEvicted tells a migration that an eviction waits for it. pod is empty if none has the evicted name.
func (w *Webhook) markEvicted(ctx context.Context, m *v1alpha1.PodMigration, pod *corev1.Pod) error {
	before := m.DeepCopy()
	if m.Labels[v1alpha1.EvictionLabel] == "" {
		metav1.SetMetaDataAnnotation(&m.ObjectMeta, controller.EvictedAnnotation, "true")
	}
	if m.Status.Step.Number > 2 && pod.UID == "" {
		metav1.SetMetaDataAnnotation(&m.ObjectMeta, controller.AwaitedAnnotation, time.Now().UTC().Format(time.RFC3339))
	}
	if maps.Equal(before.Annotations, m.Annotations) {
		return nil
	}
	return w.Client.Patch(ctx, m, client.MergeFrom(before))
}
