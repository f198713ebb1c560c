package podspec

import (
	"cmp"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// A pod with a required anti-affinity for its own kind keeps its replacement out of its zone, by the terms of both pods.
// The replacement's terms therefore exempt a source that has LeavingLabel. The source's terms cannot be changed, so the
// replacement lacks a label of each until it is scheduled.

// LeavingLabel has the UID of such a source.
const LeavingLabel = "pagurus.io/leaving"

func antiAffinity(s *corev1.PodSpec) []corev1.PodAffinityTerm {
	if s.Affinity == nil || s.Affinity.PodAntiAffinity == nil {
		return nil
	}
	return s.Affinity.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution
}

func selects(selector *metav1.LabelSelector, pod *corev1.Pod) bool {
	s, err := metav1.LabelSelectorAsSelector(selector)
	return err == nil && s.Matches(labels.Set(pod.Labels)) // the API server has validated it
}

// ownKind returns the selectors of a spec that keep it off other nodes because of a source.
func ownKind(s *corev1.PodSpec, source *corev1.Pod) (all []*metav1.LabelSelector) {
	for _, term := range antiAffinity(s) {
		if term.TopologyKey != corev1.LabelHostname && selects(term.LabelSelector, source) {
			all = append(all, term.LabelSelector)
		}
	}
	return all
}

func exemptSource(s *corev1.PodSpec, source *corev1.Pod) {
	for _, term := range antiAffinity(s) {
		dropExpressions(term.LabelSelector, metav1.LabelSelectorOpNotIn, LeavingLabel) // of the previous migration
	}
	for _, selector := range ownKind(s, source) {
		selector.MatchExpressions = append(selector.MatchExpressions, metav1.LabelSelectorRequirement{Key: LeavingLabel, Operator: metav1.LabelSelectorOpNotIn, Values: []string{string(source.UID)}})
	}
}

// RepelledLabels returns the labels that a replacement must lack for the scheduler to put it into the source's zone.
func RepelledLabels(source *corev1.Pod) (keys []string) {
	for _, selector := range ownKind(&source.Spec, source) {
		needed := slices.Sorted(maps.Keys(selector.MatchLabels))
		for _, e := range selector.MatchExpressions {
			if e.Operator == metav1.LabelSelectorOpIn || e.Operator == metav1.LabelSelectorOpExists {
				needed = append(needed, e.Key)
			}
		}
		keys = append(keys, needed[:min(len(needed), 1)]...)
	}
	return keys
}

// Unmerge removes the expressions that the API server has derived from matchLabelKeys and mismatchLabelKeys. It
// adds them to each new pod, and rejects duplicates.
func Unmerge(s *corev1.PodSpec) {
	a := cmp.Or(s.Affinity, new(corev1.Affinity))
	for _, rules := range []*corev1.PodAffinity{a.PodAffinity, (*corev1.PodAffinity)(a.PodAntiAffinity)} {
		rules = cmp.Or(rules, new(corev1.PodAffinity))
		terms := slices.Clone(rules.RequiredDuringSchedulingIgnoredDuringExecution)
		for _, weighted := range rules.PreferredDuringSchedulingIgnoredDuringExecution {
			terms = append(terms, weighted.PodAffinityTerm)
		}
		for _, term := range terms {
			dropExpressions(term.LabelSelector, metav1.LabelSelectorOpIn, term.MatchLabelKeys...)
			dropExpressions(term.LabelSelector, metav1.LabelSelectorOpNotIn, term.MismatchLabelKeys...)
		}
	}
	for _, c := range s.TopologySpreadConstraints {
		dropExpressions(c.LabelSelector, metav1.LabelSelectorOpIn, c.MatchLabelKeys...)
	}
}

// dropExpressions removes the last expression with a single value for each key. Earlier ones are the author's.
func dropExpressions(selector *metav1.LabelSelector, operator metav1.LabelSelectorOperator, keys ...string) {
	for _, key := range keys {
		for i, e := range slices.Backward(cmp.Or(selector, new(metav1.LabelSelector)).MatchExpressions) {
			if e.Key == key && e.Operator == operator && len(e.Values) == 1 {
				selector.MatchExpressions = slices.Delete(selector.MatchExpressions, i, i+1)
				break
			}
		}
	}
}
