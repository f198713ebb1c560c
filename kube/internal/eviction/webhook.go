// Package eviction is the admission webhook that turns evictions into migrations. It answers 429, which
// kubectl drain and autoscalers retry, until the pod is gone. Any goroutine may call it.
package eviction

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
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
	"github.com/pagurus-project/pagurus/kube/internal/controller"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	// attempts is how often a migration may abort before the pod is evicted.
	attempts = 3
	// attemptsFor is how long an abort counts, and verdictFor how long a failure is repeated instead of trying again.
	attemptsFor, verdictFor = time.Hour, time.Minute
	// renamedFor covers the next retry of a drain, which names a StatefulSet's pod that has just migrated.
	renamedFor = 20 * time.Second
	// started begins the message by which the descheduler recognizes an eviction in the background.
	started = "Eviction triggered evacuation"
)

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
	response, err := w.decide(ctx, client.ObjectKey{Namespace: req.Namespace, Name: req.Name}, cmp.Or(options.Preconditions, new(metav1.Preconditions)).UID)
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
	for _, m := range all.Items {
		if m.Involves(key.Name) {
			return retry("%s: PodMigration %s is %s", started, m.Name, cmp.Or(m.Status.Phase, v1alpha1.Pending)), nil
		}
	}
	pod := new(corev1.Pod)
	if err := w.Client.Get(ctx, key, pod); err != nil {
		return allow, client.IgnoreNotFound(err)
	}
	kind, _ := podspec.Controller(pod.OwnerReferences)
	if uid != nil && *uid != pod.UID || pod.DeletionTimestamp != nil || pod.Status.Phase != corev1.PodRunning || kind == podspec.DaemonSet {
		return allow, nil
	}
	if renamed, err := w.justArrived(ctx, pod, all.Items); err != nil || renamed {
		gone := admission.Denied("")
		gone.Result = &apierrors.NewNotFound(schema.GroupResource{Resource: "pods"}, pod.Name).ErrStatus
		return gone, err
	}
	failure, name := history(pod, all.Items)
	switch busy, err := w.exhaustedBudget(ctx, pod, all.Items, failure != ""); {
	case failure != "" && w.Required:
		return retry("the namespace requires migration, but pod %s cannot migrate: %s", pod.Name, failure), nil
	case err != nil || busy != "":
		return retry("the disruption budget %s is waiting for the migration of another pod", busy), err
	case failure != "":
		return allow.WithWarnings(migrate.Clip(fmt.Sprintf("evicting pod %s, which cannot migrate: %s", pod.Name, strings.Join(strings.Fields(failure), " ")), 250)), nil
	}
	m := &v1alpha1.PodMigration{
		ObjectMeta: metav1.ObjectMeta{Namespace: pod.Namespace, Name: name, Labels: map[string]string{v1alpha1.EvictionLabel: "true"}},
		Spec:       v1alpha1.Spec{PodName: pod.Name, PodUID: string(pod.UID)},
	}
	return retry("%s: PodMigration %s is %s", started, name, v1alpha1.Pending), client.IgnoreAlreadyExists(w.Client.Create(ctx, m))
}

// justArrived reports a pod that has taken the name of the one that the eviction was meant for.
func (w *Webhook) justArrived(ctx context.Context, pod *corev1.Pod, all []v1alpha1.PodMigration) (bool, error) {
	if !slices.ContainsFunc(all, func(m v1alpha1.PodMigration) bool {
		return m.Spec.PodName == pod.Name && m.Status.Pod.UID == pod.UID && time.Since(m.Status.Since.Time) < renamedFor
	}) {
		return false, nil
	}
	var node corev1.Node
	err := w.Client.Get(ctx, client.ObjectKey{Name: pod.Spec.NodeName}, &node)
	return !node.Spec.Unschedulable, err
}

// history returns why the pod cannot migrate, or else the name of the next attempt. All replicas of the webhook choose the same name.
func history(pod *corev1.Pod, all []v1alpha1.PodMigration) (failure, next string) {
	var last v1alpha1.PodMigration
	aborts := 0
	for _, m := range all {
		if m.Spec.PodUID != string(pod.UID) || m.Labels[v1alpha1.EvictionLabel] == "" {
			continue
		}
		if m.Status.Since.After(last.Status.Since.Time) {
			last = m
		}
		if m.Status.Phase == v1alpha1.Aborted && time.Since(m.Status.Since.Time) < attemptsFor {
			aborts++
		}
	}
	if time.Since(last.Status.Since.Time) < verdictFor && (last.Status.Phase == v1alpha1.Refused || aborts >= attempts) {
		return last.Status.Message, ""
	}
	return "", fmt.Sprintf("%s-%.3x", strings.TrimRight(fmt.Sprintf("%.200s", pod.Name), "."), sha256.Sum256([]byte(pod.UID+last.UID)))
}
