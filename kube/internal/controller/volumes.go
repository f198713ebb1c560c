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
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/claims"
	"github.com/pagurus-project/pagurus/kube/internal/podspec"
	"github.com/pagurus-project/pagurus/migrate"
)

// A pod with claims that are copied takes two steps, like one that keeps its name. The first copies the data into the volumes of
// temporary claims. The second stays on that node, and ends in a pod that has those volumes under the original claims' names.

// provisionTimeout is how long a provisioner gets for a new volume.
const provisionTimeout = 3 * time.Minute

func (m *migration) hasVolumes() bool { return len(m.status.Volumes) > 0 }

// copiesVolumes reports the first of those steps, or a check.
func (m *migration) copiesVolumes() bool { return m.hasVolumes() && m.step.Number <= 1 }

// eachVolume runs a step of package claims. point is its name for [Reconciler.Hold], or empty.
func (m *migration) eachVolume(ctx context.Context, point string, step func(claims.Move, context.Context) error) error {
	for i := range m.status.Volumes {
		err := step(claims.Move{Volume: &m.status.Volumes[i], Client: m.kube, Migration: m.PodMigration}, ctx)
		if pending, ok := errors.AsType[claims.Pending](err); ok {
			return waiting(pending.Error())
		} else if err != nil {
			return err
		} else if point != "" {
			m.r.Hold(point)
		}
	}
	return nil
}

// refusalIn separates the refusal of a claim from other errors.
func refusalIn(err error) ([]v1alpha1.Finding, error) {
	if r, ok := errors.AsType[*claims.Refusal](err); ok {
		return blocker(migrate.CodeWorkload, r.Hint, "%s", r.Detail), nil
	}
	return nil, err
}

// planVolumes sets the volumes of the status. all has the pod's claims by name.
func (m *migration) planVolumes(ctx context.Context, pod *corev1.Pod, all map[string]*corev1.PersistentVolumeClaim) ([]v1alpha1.Finding, error) {
	for _, v := range pod.Spec.Volumes {
		claim := all[podspec.ClaimOf(pod.Name, v)]
		if !podspec.Copied(v, claim) || slices.ContainsFunc(m.status.Volumes, func(known v1alpha1.Volume) bool { return known.Claim == claim.Name }) {
			continue
		}
		if enabled, err := claims.Enabled(ctx, m.kube); err != nil {
			return nil, err
		} else if !enabled {
			return blocker(migrate.CodeWorkload, "let Pagurus copy volumes: helm upgrade pagurus deploy/helm/pagurus -n "+m.r.Namespace+" --reset-then-reuse-values --set volumes.enabled=true",
				"the claim %s has the access modes %v, so its data must be copied to a new volume", claim.Name, claim.Status.AccessModes), nil
		}
		volume := v1alpha1.Volume{
			Name: v.Name, Ephemeral: v.Ephemeral != nil,
			Claim: podspec.ClaimOf(m.finalName(pod, podspec.KeepsName(pod)), v), TemporaryClaim: m.firstName(pod) + "-" + v.Name,
		}
		if err := (claims.Move{Volume: &volume, Client: m.kube, Migration: m.PodMigration}).Plan(ctx, claim); err != nil {
			return refusalIn(m.unlessQuotaReturns(ctx, err))
		}
		if m.status.Volumes = append(m.status.Volumes, volume); claims.NamesVolume(claim) {
			m.warn(finding(migrate.CodeRecreated, "remove spec.volumeName from its manifest", "the claim %s was created for the volume %s, and gets another", claim.Name, volume.From))
		}
	}
	if !m.hasVolumes() {
		return nil, nil
	}
	stored := m.DeepCopy()
	if err := m.kube.Status().Update(ctx, stored, client.DryRunAll); err != nil || len(stored.Status.Volumes) > 0 {
		return nil, err
	}
	return blocker(migrate.CodeVersion, hintCRD, "the PodMigration CRD is out of date, and cannot record the pod's volumes"), nil
}

// uncopied refuses a volume that is missing from a storage plan. An earlier release ignores the request to copy it.
func (m *migration) uncopied(plan []migrate.DataPlace) []v1alpha1.Finding {
	for _, v := range m.status.Volumes {
		if !slices.ContainsFunc(plan, func(p migrate.DataPlace) bool { return p.Path == "volume "+v.Name && p.Class == migrate.DataCarried }) {
			return blocker(migrate.CodeVersion, "upgrade the agents and the coordinators", "%s would not copy the claim %s", m.status.Source.Node, v.Claim)
		}
	}
	return nil
}

// podVolumes returns those that the agents copy in the current step.
func (m *migration) podVolumes() (all []migrate.PodVolume) {
	for _, v := range m.status.Volumes {
		if m.copiesVolumes() {
			all = append(all, migrate.PodVolume{Name: v.Name, From: cmp.Or(v.FromPath, v.From), To: cmp.Or(v.ToPath, v.To)})
		}
	}
	return all
}

// claimNames is [podspec.Request.Claims]. The second step undoes the first.
func (m *migration) claimNames() map[string]string {
	names := make(map[string]string)
	for _, v := range m.status.Volumes {
		names[v.Claim], names[v.TemporaryClaim] = v.TemporaryClaim, v.Claim
	}
	return names
}

// beforeCopy runs a step of package claims that can still refuse the migration. It reports whether the phase may go on.
func (m *migration) beforeCopy(ctx context.Context, point string, step func(claims.Move, context.Context) error) (bool, error) {
	if !m.copiesVolumes() {
		return true, nil
	}
	err := m.eachVolume(ctx, point, step)
	if errors.As(err, new(waiting)) && m.failingFor() > provisionTimeout {
		err = &claims.Refusal{Detail: fmt.Sprintf("timed out after %v %v", provisionTimeout, err), Hint: "see kubectl events -n " + m.Namespace}
	}
	blockers, err := refusalIn(m.unlessQuotaReturns(ctx, err))
	if len(blockers) > 0 {
		return false, m.refuse(blockers)
	}
	return err == nil, err
}

// awaitVolumes reports whether the scheduler may be waiting for a provisioner. Its last verdict on the pod stays meanwhile.
func (m *migration) awaitVolumes(ctx context.Context, scheduled corev1.PodCondition) (bool, error) {
	requested := strings.Contains(scheduled.Message, "unbound immediate")
	ok, err := m.beforeCopy(ctx, "", func(c claims.Move, ctx context.Context) error {
		if selected, err := c.HasNode(ctx); err != nil || !selected && !requested {
			return err
		}
		if _, err := c.Provisioned(ctx); err != nil {
			return err
		}
		return claims.Pending("the scheduler")
	})
	return !ok, err
}

// afterCopy runs a step that may end the old claims, once their latest metadata is saved.
func (m *migration) afterCopy(ctx context.Context, point string, step func(claims.Move, context.Context) error) error {
	if !m.copiesVolumes() {
		return nil
	}
	if err := cmp.Or(m.eachVolume(ctx, "", claims.Move.Record), m.save(ctx)); err != nil {
		return err
	}
	return m.eachVolume(ctx, point, step)
}

// noteProgress shows how far the copy has come. The timeout of a pod with volumes counts from its last progress.
func (m *migration) noteProgress(p *migrate.Progress) {
	if p == nil || int64(p.Bytes) <= m.step.CopiedBytes {
		return
	}
	m.step.CopiedBytes = int64(p.Bytes)
	m.status.Progress = fmt.Sprintf("%d MiB, round %d at %d%%", p.Bytes>>20, p.Round+1, 100*p.RoundSent/max(p.RoundPages, p.RoundSent, 1))
	if m.hasVolumes() {
		m.step.Deadline = metav1.NewTime(time.Now().Add(m.timeout()))
	}
}

// settleVolumes ends the moves of the claims. The old volumes of an incomplete migration may be needed, and are kept without limit.
func (m *migration) settleVolumes(ctx context.Context) error {
	if !m.hasVolumes() || m.status.Pod.UID == "" {
		return nil
	}
	for i := range m.status.Volumes {
		m.status.Volumes[i].Rebound = true
	}
	ending, err := m.ownerIsEnding(ctx)
	if err := cmp.Or(err, m.save(ctx)); err != nil {
		return err
	}
	var until time.Time
	if len(m.status.Lost) == 0 {
		until = time.Now().Add(m.r.KeepVolumes)
	}
	if err := m.eachVolume(ctx, "settled", func(c claims.Move, ctx context.Context) error { return c.Settle(ctx, ending, until) }); err != nil {
		return err
	}
	for _, v := range m.status.Volumes {
		if v.KeptUntil == nil {
			m.warn(finding(migrate.CodeCarried, `to have its provisioner delete it, run: kubectl patch pv `+v.From+` -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'`, "the old volume %s of the claim %s is kept", v.From, v.Claim))
		}
	}
	return nil
}

// keptVolumes is the end of the final message.
func (m *migration) keptVolumes() (text string) {
	for _, v := range m.status.Volumes {
		if v.KeptUntil != nil {
			text += fmt.Sprintf("; the old volume %s is kept until %s", v.From, v.KeptUntil.UTC().Format(time.RFC3339))
		}
	}
	return text
}

// abandon ends a migration whose namespace is being deleted. The controller loses its rights there, and its finalizer would keep the namespace for ever.
func (m *migration) abandon(ctx context.Context, forbidden error) error {
	var namespace corev1.Namespace
	if err := m.kube.Get(ctx, client.ObjectKey{Name: m.Namespace}, &namespace); err != nil || namespace.DeletionTimestamp == nil {
		return errors.Join(forbidden, err)
	}
	if err := m.eachVolume(ctx, "", func(c claims.Move, ctx context.Context) error { return c.Abandon(ctx, time.Now()) }); err != nil {
		return err
	}
	phase := v1alpha1.Aborted
	if m.status.Lock = nil; m.status.Pod.UID != "" {
		phase = v1alpha1.Incomplete
		_, _ = m.tell(ctx, api.PodEnd) // or the kubelet ends the source after its grace period
	}
	m.enter(phase, "the namespace was deleted")
	return nil
}
