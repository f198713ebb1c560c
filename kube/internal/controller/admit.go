package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/budget"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

// outageTimeout is how long a new migration waits for coordinators that do not answer.
const outageTimeout = 30 * time.Second

const hintCRD = "run: kubectl apply --server-side --force-conflicts -f deploy/helm/pagurus/crds"

func finding(code migrate.Code, hint, format string, args ...any) v1alpha1.Finding {
	return v1alpha1.Finding{Code: string(code), Detail: fmt.Sprintf(format, args...), Hint: hint}
}

func blocker(code migrate.Code, hint, format string, args ...any) []v1alpha1.Finding {
	return []v1alpha1.Finding{finding(code, hint, format, args...)}
}

func explain(blockers []v1alpha1.Finding) string {
	var texts []string
	for _, b := range blockers {
		texts = append(texts, b.String())
	}
	return strings.Join(texts, "; ")
}

// BindHint says how to let the controller in one namespace work in another.
func BindHint(controller, namespace string) string {
	return fmt.Sprintf("add it to the chart's namespaces, or run: kubectl -n %s create rolebinding pagurus-pods --clusterrole pagurus-pods --serviceaccount %s:pagurus-controller", namespace, controller)
}

// admit looks for blockers, and changes no pod.
func (m *migration) admit(ctx context.Context) error {
	if m.DeletionTimestamp != nil {
		m.enter(v1alpha1.Aborted, "the migration was cancelled")
		return nil
	}
	m.status.Volumes, m.status.Warnings = nil, nil
	pod, blockers, err := m.review(ctx)
	if err == nil && len(blockers) == 0 {
		if blockers, err = m.inspect(ctx, pod); err != nil && m.elapsed() > outageTimeout {
			blockers, err = blocker(migrate.CodeHostDown, "see the logs of the pods in the namespace "+m.r.Namespace, "Pagurus is unavailable: %v", err), nil
		}
	}
	if err == nil && len(blockers) == 0 && m.Spec.CheckOnly {
		blockers, err = m.predict(ctx, pod)
	}
	m.r.admitting.Lock()
	defer m.r.admitting.Unlock()
	if err == nil && len(blockers) == 0 {
		blockers, err = m.conflict(ctx)
	}
	if err == nil && len(blockers) == 0 && !m.Spec.CheckOnly {
		if err = m.noteOwners(ctx, pod); apierrors.IsForbidden(err) {
			blockers, err = blocker(migrate.CodeNotAllowed, "quotas and policies must admit a Lease", "cannot follow the pod's owners: %v", err), nil
		}
	}
	switch {
	case err != nil:
		return err
	case len(blockers) > 0:
		m.status.Blockers, m.status.Warnings = blockers, nil
		m.enter(v1alpha1.Refused, "%s", explain(blockers))
	case m.Spec.CheckOnly:
		m.enter(v1alpha1.Checked, "pod %s can migrate", pod.Name)
	default:
		if err := m.lockEarly(ctx, pod); err != nil {
			return err
		}
		m.begin(pod, m.firstName(pod))
	}
	return m.save(ctx)
}

// firstName returns that of the first replacement.
func (m *migration) firstName(source *corev1.Pod) string { return podspec.Name(source, string(m.UID)) }

// finalName returns that of the second step's replacement. pod is the source of either step.
func (m *migration) finalName(pod *corev1.Pod, keepsName bool) string {
	if keepsName {
		return m.Spec.PodName
	}
	return podspec.Name(pod, string(m.UID)+"/2")
}

// begin starts a step.
func (m *migration) begin(source *corev1.Pod, replacement string) {
	*m.step = v1alpha1.Step{
		Number: m.step.Number + 1, Source: identify(source), Replacement: v1alpha1.Pod{Name: replacement},
		Deadline: metav1.NewTime(time.Now().Add(m.timeout())), WasReady: podspec.Ready(source),
	}
	m.enter(v1alpha1.Preparing, "creating pod %s to replace %s", replacement, source.Name)
}

func (m *migration) timeout() time.Duration {
	return time.Duration(m.Spec.TimeoutSeconds) * time.Second
}

// conflict refuses a pod that is leaving, and waits for one that is arriving.
func (m *migration) conflict(ctx context.Context) ([]v1alpha1.Finding, error) {
	var all v1alpha1.PodMigrationList
	err := m.kube.List(ctx, &all, client.InNamespace(m.Namespace))
	for _, other := range all.Items {
		switch step := &other.Status.Step; {
		case step.Number == 0 || !other.Involves(m.Spec.PodName):
		case step.Replacement.Name == m.Spec.PodName:
			return nil, m.queue("PodMigration %s to finish", other.Name)
		default:
			return blocker(migrate.CodeBusy, "wait until that has ended", "PodMigration %s is already migrating the pod", other.Name), nil
		}
	}
	if err != nil || !m.evicts() {
		return nil, err
	}
	return nil, m.awaitBudget(ctx, slices.DeleteFunc(all.Items, func(other v1alpha1.PodMigration) bool { return other.Status.Step.Number == 0 }))
}

// awaitBudget repeats the webhook's decision, because each of its replicas may have accepted an eviction at the same moment.
func (m *migration) awaitBudget(ctx context.Context, admitted []v1alpha1.PodMigration) error {
	pod, err := m.pod(ctx, v1alpha1.Pod{Name: m.Spec.PodName})
	if pod == nil {
		return err
	}
	name, err := budget.Exhausted(ctx, m.kube, pod, admitted, false)
	if name == "" {
		return err
	}
	m.again = retryEvery
	return m.queue("the disruption budget %s", name)
}

// queue is waitFor, for a wait that must not count as an outage. It rarely writes the status, since each write causes another call.
func (m *migration) queue(format string, args ...any) error {
	if m.status.Phase == v1alpha1.Pending && m.elapsed() > outageTimeout/10 {
		m.status.Since = metav1.NowMicro()
	}
	return waitFor(format, args...)
}

// review finds the blockers that Kubernetes's objects show.
func (m *migration) review(ctx context.Context) (*corev1.Pod, []v1alpha1.Finding, error) {
	if blockers, err := m.conflict(ctx); err != nil || len(blockers) > 0 {
		return nil, blockers, err
	}
	pod, err := m.pod(ctx, v1alpha1.Pod{Name: m.Spec.PodName, UID: types.UID(m.Spec.PodUID)})
	switch {
	case apierrors.IsForbidden(err):
		return nil, blocker(migrate.CodeNotAllowed, BindHint(m.r.Namespace, m.Namespace), "Pagurus has no access to the pods of namespace %s", m.Namespace), nil
	case err != nil:
		return nil, nil, err
	case pod == nil:
		return nil, blocker(migrate.CodeNoSuchProcess, "see kubectl get pods -n "+m.Namespace, "there is no pod %s in namespace %s", m.Spec.PodName, m.Namespace), nil
	}
	m.status.Source = identify(pod)
	claims := make(map[string]*corev1.PersistentVolumeClaim)
	for _, v := range pod.Spec.Volumes {
		if name := podspec.ClaimOf(pod.Name, v); name != "" {
			claims[name] = new(corev1.PersistentVolumeClaim)
			if err := m.get(ctx, name, claims[name]); err != nil {
				return nil, nil, err
			}
		}
	}
	blockers := podspec.Blockers(pod, claims)
	if len(blockers) == 0 {
		blockers, err = m.planVolumes(ctx, pod, claims)
	}
	return pod, blockers, err
}

// inspect finds the blockers of the nodes and of the pod's processes, and sets the warnings.
func (m *migration) inspect(ctx context.Context, pod *corev1.Pod) ([]v1alpha1.Finding, error) {
	from, to := pod.Spec.NodeName, m.Spec.NodeName
	switch unfit, all, err := m.unfitNodes(ctx); {
	case err != nil:
		return nil, err
	case to == from:
		return blocker(migrate.CodeSameHost, "choose another node", "the pod is already on %s", to), nil
	case to != "" && !slices.Contains(all, to):
		return blocker(migrate.CodeNoSuchHost, "see kubectl get nodes", "there is no node %s", to), nil
	case unfit[from] != "" || unfit[to] != "": // an agent may be restarting
		return nil, errors.New(cmp.Or(unfit[from], unfit[to]))
	case len(all)-len(unfit) < 2:
		return nil, errors.New("no other node has a working agent")
	}
	c, err := m.r.Coordinators()
	if err != nil {
		return nil, err
	}
	request := api.CheckRequest{Workload: m.workload(m.status.Source), From: from, Options: m.options(m.status.Source, v1alpha1.Pod{})}
	if m.Spec.CheckOnly { // a migration asks its destination later
		request.To = to
	}
	check, err := c.Check(ctx, request)
	if m.Spec.CheckOnly {
		m.status.Storage = placesOf(check.Storage)
	}
	if err != nil || !check.Movable {
		return findingsOf(check.Blockers), err
	} else if blockers := m.uncopied(check.Storage); blockers != nil {
		return blockers, nil
	}
	found, err := m.tell(ctx, api.PodSurvey)
	if err != nil {
		return nil, err
	}
	if m.warn(podspec.Changes(pod)...); m.Spec.CheckOnly { // a migration reports what it finds later
		m.warnOfEngine(check.Warnings)
		m.warnOfRelayed(found.Relayed)
		if err := m.checkAddress(ctx); err != nil {
			return nil, err
		}
	}
	if len(m.status.Conditions) == 0 { // the API server has pruned them
		m.warn(finding(migrate.CodeVersion, hintCRD,
			"the PodMigration CRD is out of date, so there are no conditions, and a Recreate rollout does not wait for this migration"))
	}
	if len(found.Stranded) == 0 {
		return nil, nil
	}
	stranded := blocker(migrate.CodeDegraded, migrate.OrAccept("raise --linger to let them close", migrate.CodeOutsideEnd),
		"TCP connections that %s does not track cannot be repointed, and are reset when the source pod ends: %s", from, listOf(found.Stranded))
	if m.warn(stranded...); m.options(v1alpha1.Pod{}, v1alpha1.Pod{}).Accepts(migrate.CodeOutsideEnd) {
		return nil, nil
	}
	return stranded, nil
}

func placesOf(plan []migrate.DataPlace) (all []v1alpha1.DataPlace) {
	for _, p := range plan {
		place := v1alpha1.DataPlace{Path: p.Path, Class: string(p.Class), Reason: p.Reason}
		if p.Measured {
			place.Bytes = new(int64(p.Bytes))
		}
		all = append(all, place)
	}
	return all
}
