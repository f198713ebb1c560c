package controller

import (
	"cmp"
	"context"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pagurus-project/pagurus/kube/internal/podspec"
)

// ignoreSource keeps the scheduler from applying an anti-affinity between the source and its replacement; see [podspec.LeavingLabel].
// The source changes last, because that makes the scheduler try again.
func (m *migration) ignoreSource(ctx context.Context, source, replacement *corev1.Pod) error {
	repelled := podspec.RepelledLabels(source)
	if len(repelled) == 0 {
		return nil
	}
	err := m.edit(ctx, replacement, func() {
		for _, key := range repelled {
			delete(replacement.Labels, key)
		}
	})
	if err != nil {
		return err
	}
	return m.edit(ctx, source, func() { metav1.SetMetaDataLabel(&source.ObjectMeta, podspec.LeavingLabel, string(source.UID)) })
}

// unmarkSource undoes that for a source, which may be nil.
func (m *migration) unmarkSource(ctx context.Context, source *corev1.Pod) error {
	if source == nil {
		return nil
	}
	return m.edit(ctx, source, func() { delete(source.Labels, podspec.LeavingLabel) })
}

// confirmNode gives a scheduled replacement its labels back. It returns what the scheduler could not know against its node, or "".
func (m *migration) confirmNode(ctx context.Context, source, replacement *corev1.Pod) (why string, err error) {
	if len(podspec.RepelledLabels(source)) > 0 {
		err = m.edit(ctx, replacement, func() { podspec.CopyMetadata(replacement, source) })
	}
	hidden := source.Labels[podspec.LeavingLabel] != ""
	if err != nil || !hidden && !m.copiesVolumes() {
		return "", err
	}
	nodes, others, err := m.surroundings(ctx)
	node := nodes[replacement.Spec.NodeName]
	if err != nil || node == nil {
		return "its node was deleted", err
	}
	if m.copiesVolumes() {
		why, err = m.lacksRoom(ctx, replacement, node)
	}
	if hidden {
		why = cmp.Or(why, podspec.Repelled(replacement, node, others, nodes))
	}
	return why, err
}
