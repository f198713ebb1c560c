package podspec

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pagurus-project/pagurus/internal/podop"
)

const (
	// ReadinessGate keeps a replacement out of Services until the processes run in it.
	ReadinessGate corev1.PodConditionType = "pagurus.io/migrated"

	// These annotations of a replacement have the first pod's values, for its next migration.
	affinityAnnotation = "pagurus.io/original-node-affinity"
	nameAnnotation     = "pagurus.io/original-name"
)

// sandboxAnnotations begin those in which network plugins describe one sandbox.
var sandboxAnnotations = []string{
	"cni.projectcalico.org/containerID", "cni.projectcalico.org/podIP", "k8s.v1.cni.cncf.io/network-status", "k8s.v1.cni.cncf.io/networks-status",
	"k8s.ovn.org/pod-networks", "ovn.kubernetes.io/", "vpc.amazonaws.com/pod-",
}

// Name returns a name for a replacement, which depends on a seed. It has no digits that a StatefulSet could take for an ordinal.
func Name(source *corev1.Pod, seed string) string {
	const letters, length = "bcdfghjklmnpqrstvwxz", 5
	base := cmp.Or(source.Annotations[nameAnnotation], source.Name) + "-"
	if kind, _ := Controller(source.OwnerReferences); kind != StatefulSet {
		base = cmp.Or(source.GenerateName, base)
	}
	name, sum := fmt.Appendf(nil, "%.*s", 63-length, base), sha256.Sum256([]byte(seed))
	for _, b := range sum[:length] {
		name = append(name, letters[int(b)%len(letters)])
	}
	return string(name)
}

// hostname is the one that the kubelet has given a pod.
func hostname(pod *corev1.Pod) string {
	return cmp.Or(pod.Spec.Hostname, strings.TrimRight(fmt.Sprintf("%.63s", pod.Name), "-."))
}

// A Request describes a replacement.
type Request struct {
	Name  string
	Owner metav1.OwnerReference
	// Node is the destination. If it is empty, the scheduler chooses any but those in Avoid.
	Node  string
	Avoid []string
	// Bind bypasses the scheduler, and so a cordon.
	Bind bool
	// Wait is how long its placeholders must survive their probes.
	Wait time.Duration
	Now  time.Time
	// Claims maps the names of the source's claims to those of the replacement.
	Claims map[string]string
	// Unprobed lets a temporary pod wait without limit. Its own replacement gets the probes back.
	Unprobed bool
}

// Replacement returns the pod that a source migrates into.
func Replacement(source *corev1.Pod, r Request) (*corev1.Pod, error) {
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name: r.Name, GenerateName: source.GenerateName, Namespace: source.Namespace, OwnerReferences: []metav1.OwnerReference{r.Owner},
			Annotations: map[string]string{podop.Annotation: string(source.UID), nameAnnotation: cmp.Or(source.Annotations[nameAnnotation], source.Name)},
		},
		Spec: *source.Spec.DeepCopy(),
	}
	CopyMetadata(pod, source)
	s := &pod.Spec
	s.RuntimeClassName, s.Hostname, s.EphemeralContainers = new(podop.Handler), hostname(source), nil
	s.Priority, s.PreemptionPolicy, s.Overhead = nil, nil, nil // admission computes them
	if gate := (corev1.PodReadinessGate{ConditionType: ReadinessGate}); !slices.Contains(s.ReadinessGates, gate) {
		s.ReadinessGates = append(s.ReadinessGates, gate)
	}
	if s.ActiveDeadlineSeconds != nil && source.Status.StartTime != nil {
		*s.ActiveDeadlineSeconds = max(*s.ActiveDeadlineSeconds-int64(r.Now.Sub(source.Status.StartTime.Time).Seconds()), 1)
	}
	for _, c := range containersIn(s) {
		pinSubpaths(c, source)
	}
	useClaims(s, r.Claims)
	Unmerge(s)
	exemptSource(s, source)
	var err error
	if r.Unprobed {
		err = removeProbes(pod)
	} else if len(r.Claims) > 0 {
		err = restoreProbes(pod, source)
	}
	deferProbes(s, int32(r.Wait.Seconds()))
	return pod, cmp.Or(err, place(pod, source, r))
}

// CopyMetadata gives a replacement the source's labels and annotations, except for those that describe a node or sandbox.
func CopyMetadata(pod, source *corev1.Pod) {
	ofNode := func(key string) bool { return strings.HasPrefix(key, "topology.kubernetes.io/") }
	maps.DeleteFunc(pod.Labels, func(key, _ string) bool { return !ofNode(key) })
	for key, value := range source.Labels {
		if _, set := pod.Labels[key]; !set && key != LeavingLabel {
			metav1.SetMetaDataLabel(&pod.ObjectMeta, key, value)
		}
	}
	for key, value := range source.Annotations {
		if own := []string{podop.Annotation, formerAnnotation, supersededAnnotation, probesAnnotation}; !slices.Contains(own, key) && !slices.ContainsFunc(sandboxAnnotations, func(prefix string) bool { return strings.HasPrefix(key, prefix) }) {
			metav1.SetMetaDataAnnotation(&pod.ObjectMeta, key, value)
		}
	}
}

// pinSubpaths keeps a container in the directories that are named after its source. The agent refuses any that still differ.
func pinSubpaths(c *corev1.Container, source *corev1.Pod) {
	for _, e := range slices.Backward(c.Env) { // a value may refer to earlier variables
		value := cmp.Or(identity(source)[fieldOf(e)], e.Value)
		for i := 0; i < len(c.VolumeMounts) && value != ""; i++ {
			c.VolumeMounts[i].SubPathExpr = strings.ReplaceAll(c.VolumeMounts[i].SubPathExpr, "$("+e.Name+")", value)
		}
	}
}

// deferProbes keeps network probes from killing a placeholder. An exec probe cannot start, which does not count as a failure.
func deferProbes(s *corev1.PodSpec, seconds int32) {
	for i := range s.InitContainers {
		deferSidecarProbes(&s.InitContainers[i], seconds)
	}
	for i := range s.Containers {
		deferMainProbes(&s.Containers[i], seconds)
	}
}

func deferMainProbes(c *corev1.Container, seconds int32) {
	if live := c.LivenessProbe; c.StartupProbe == nil && live != nil && live.Exec == nil {
		c.StartupProbe = &corev1.Probe{ProbeHandler: live.ProbeHandler, TimeoutSeconds: live.TimeoutSeconds, PeriodSeconds: 1, SuccessThreshold: 1}
		seconds += live.InitialDelaySeconds
	}
	if p := c.StartupProbe; p != nil && p.Exec == nil {
		p.FailureThreshold = max(p.FailureThreshold, seconds/max(p.PeriodSeconds, 1)+1)
	}
}

// deferSidecarProbes does without a startup probe, which would keep the following containers from starting.
func deferSidecarProbes(c *corev1.Container, seconds int32) {
	if p := c.LivenessProbe; p != nil && (p.Exec == nil || c.StartupProbe != nil) {
		p.InitialDelaySeconds = max(p.InitialDelaySeconds, seconds)
	}
	c.StartupProbe = nil
}

// place adds the request's constraints to the pod's own. Only the scheduler puts it on a new node, so that taints and selectors apply.
func place(pod, source *corev1.Pod, r Request) error {
	s := &pod.Spec
	s.Affinity = cmp.Or(s.Affinity, new(corev1.Affinity))
	s.Affinity.NodeAffinity = cmp.Or(s.Affinity.NodeAffinity, new(corev1.NodeAffinity))
	required := &s.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	if original, ok := source.Annotations[affinityAnnotation]; ok && source.Spec.RuntimeClassName != nil {
		*required = nil
		if err := json.Unmarshal([]byte(original), required); err != nil {
			return fmt.Errorf("decoding the annotation %s: %w", affinityAnnotation, err)
		}
	}
	original, err := json.Marshal(*required)
	if pod.Annotations[affinityAnnotation] = string(original); err != nil || r.Node == source.Spec.NodeName {
		return err // the scheduler would apply the pod's anti-affinity to its own source
	}
	if r.Bind {
		s.NodeName = r.Node
		return nil
	}
	operator, nodes := corev1.NodeSelectorOpNotIn, r.Avoid
	if r.Node != "" {
		operator, nodes = corev1.NodeSelectorOpIn, []string{r.Node}
	}
	s.NodeName, *required = "", cmp.Or(*required, &corev1.NodeSelector{NodeSelectorTerms: make([]corev1.NodeSelectorTerm, 1)})
	for i := range (*required).NodeSelectorTerms {
		for term, n := &(*required).NodeSelectorTerms[i], 0; n < len(nodes); n++ { // a field takes a single value
			term.MatchFields = append(term.MatchFields, corev1.NodeSelectorRequirement{Key: metav1.ObjectNameField, Operator: operator, Values: []string{nodes[n]}})
		}
	}
	return nil
}

// Avoided returns the nodes of a replacement's [Request.Avoid].
func Avoided(pod *corev1.Pod) (nodes []string) {
	var own *corev1.NodeSelector
	a := pod.Spec.Affinity
	if json.Unmarshal([]byte(pod.Annotations[affinityAnnotation]), &own) != nil || a == nil || a.NodeAffinity == nil {
		return nil
	}
	return slices.DeleteFunc(excluded(a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution), func(node string) bool { return slices.Contains(excluded(own), node) })
}

func excluded(selector *corev1.NodeSelector) (nodes []string) {
	for _, term := range cmp.Or(selector, new(corev1.NodeSelector)).NodeSelectorTerms {
		for _, field := range term.MatchFields {
			if field.Operator == corev1.NodeSelectorOpNotIn {
				nodes = append(nodes, field.Values...)
			}
		}
	}
	return nodes
}

// Altered names the part of a replacement that admission has changed, or returns "".
func Altered(wanted, got *corev1.Pod) string {
	w, g := &wanted.Spec, &got.Spec
	for _, part := range []struct {
		name        string
		wanted, got any
	}{
		{"containers", w.Containers, g.Containers},
		{"init containers", w.InitContainers, g.InitContainers},
		{"volumes", w.Volumes, g.Volumes},
		{"security context", w.SecurityContext, g.SecurityContext},
		{"service account", w.ServiceAccountName, g.ServiceAccountName},
		{"RuntimeClass", w.RuntimeClassName, g.RuntimeClassName},
		{"owner", wanted.OwnerReferences, got.OwnerReferences},
		{"annotations", wanted.Annotations[podop.Annotation], got.Annotations[podop.Annotation]},
	} {
		if !equality.Semantic.DeepEqual(part.wanted, part.got) {
			return part.name
		}
	}
	return ""
}
