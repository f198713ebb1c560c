package podspec

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"sigs.k8s.io/yaml"
)

// parse returns a running pod with some fields replaced.
func parse(t *testing.T, fields string) *corev1.Pod {
	t.Helper()
	const base = `{metadata: {name: web}, spec: {nodeName: a, containers: [{name: c}]}, status: {phase: Running, containerStatuses: [{name: c, started: true, state: {running: {}}}]}}`
	pod := new(corev1.Pod)
	if err := errors.Join(yaml.UnmarshalStrict([]byte(base), pod), yaml.UnmarshalStrict([]byte(fields), pod)); err != nil {
		t.Fatal(err)
	}
	return pod
}

func TestBlockers(t *testing.T) {
	claims := make(map[string]*corev1.PersistentVolumeClaim)
	for name, mode := range map[string]corev1.PersistentVolumeAccessMode{"once": corev1.ReadWriteOnce, "web-tmp": corev1.ReadWriteOnce, "single": corev1.ReadWriteOncePod, "many": corev1.ReadWriteMany} {
		claims[name] = &corev1.PersistentVolumeClaim{Status: corev1.PersistentVolumeClaimStatus{Phase: corev1.ClaimBound, AccessModes: []corev1.PersistentVolumeAccessMode{mode}}}
	}
	for _, test := range [][2]string{
		{"", `spec: {runtimeClassName: pagurus, volumes: [{persistentVolumeClaim: {claimName: many}}, {emptyDir: {}}]}`},
		{"", `{spec: {ephemeralContainers: [{name: d}]}, status: {ephemeralContainerStatuses: [{name: d, state: {terminated: {}}}]}}`},
		{"ephemeral container", `spec: {ephemeralContainers: [{name: d}]}`},
		{"DaemonSet", `{metadata: {ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, controller: true}]}, spec: {hostNetwork: true}}`},
		{"example.com/v1 StatefulSet", `metadata: {ownerReferences: [{apiVersion: example.com/v1, kind: StatefulSet, controller: true}]}`},
		{"static", `metadata: {annotations: {kubernetes.io/config.mirror: x}}`},
		{"finalizer", `metadata: {finalizers: [example.com/x]}`},
		{"contains a dot", `metadata: {name: a.b}`},
		{"still starting", `status: {containerStatuses: [{started: false}]}`},
		{"IPv6", `status: {podIPs: [{ip: 10.0.0.1}, {ip: "fd00::1"}]}`},
		{"RuntimeClass", `spec: {runtimeClassName: gvisor}`},
		{"hostPID", `spec: {hostPID: true}`},
		{"hostUsers", `spec: {hostUsers: false}`},
		{"shareProcessNamespace", `spec: {shareProcessNamespace: true}`},
		{"", `spec: {volumes: [{persistentVolumeClaim: {claimName: once}}, {name: tmp, ephemeral: {}}]}`},
		{"read-only", `spec: {volumes: [{persistentVolumeClaim: {claimName: once, readOnly: true}}]}`},
		{"ReadWriteOncePod", `spec: {volumes: [{persistentVolumeClaim: {claimName: single}}]}`},
		{"missing", `spec: {volumes: [{persistentVolumeClaim: {claimName: missing}}]}`},
		{"", `spec: {volumes: [{name: v, hostPath: {}}], initContainers: [{name: i, securityContext: {privileged: true}, volumeMounts: [{name: v}]}]}`},
		{"type hostPath", `spec: {volumes: [{name: v, hostPath: {}}], initContainers: [{name: i, volumeMounts: [{name: v}]}], containers: [{volumeMounts: [{name: v}]}]}`},
		{"type unknown", `spec: {volumes: [{name: future}]}`},
		{"hostPort 80", `spec: {containers: [{ports: [{hostPort: 80}]}]}`},
		{"example.com/gpu", `spec: {containers: [{resources: {limits: {cpu: 1, example.com/gpu: 1}}}]}`},
		{"HTTP lifecycle", `spec: {containers: [{lifecycle: {preStop: {httpGet: {port: 80}}}}]}`},
		{"privileged", `spec: {initContainers: [{restartPolicy: Always, securityContext: {privileged: true}}]}`},
		{"NET_ADMIN", `spec: {initContainers: [{restartPolicy: Always, securityContext: {capabilities: {add: [net_admin]}}}]}`},
	} {
		if got := Blockers(parse(t, test[1]), claims); len(got) != min(len(test[0]), 1) || !strings.Contains(fmt.Sprint(got), test[0]) {
			t.Errorf("%s: got %v, want %q", test[1], got, test[0])
		}
	}
}

// A pod that migrates again keeps its own constraints, and nothing of ours accumulates.
func TestReplacementRepeats(t *testing.T) {
	source := parse(t, `
metadata: {labels: {app: web}, annotations: {note: kept, cni.projectcalico.org/podIPs: 10.0.0.1}}
spec:
  affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: ssd}]}, {matchExpressions: [{key: nvme}]}]}}}
  containers: [{livenessProbe: {tcpSocket: {port: 80}}}]`)
	next := func(pod *corev1.Pod, node string) *corev1.Pod {
		before := pod.DeepCopy()
		got, err := Replacement(pod, Request{Name: Name(pod, node), Node: node, Wait: time.Minute})
		if err != nil || !reflect.DeepEqual(pod, before) || got.Spec.NodeName != "" {
			t.Fatalf("%v, or the source has changed, or the scheduler is bypassed", err)
		}
		got.Spec.NodeName = node
		return got
	}
	direct, roundabout := next(source, "c"), next(next(source, "b"), "c")
	if !reflect.DeepEqual(direct, roundabout) {
		t.Errorf("got\n%v\nwant\n%v", roundabout, direct)
	}
	for _, term := range direct.Spec.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms {
		if len(term.MatchExpressions) != 1 || len(term.MatchFields) != 1 || term.MatchFields[0].Values[0] != "c" {
			t.Errorf("term %v", term)
		}
	}
	if a := direct.Annotations; a["note"] != "kept" || a["cni.projectcalico.org/podIPs"] != "" || direct.Spec.Hostname != "web" || direct.Spec.Containers[0].StartupProbe.FailureThreshold < 60 {
		t.Errorf("got %v", direct)
	}
	if Altered(direct, roundabout) != "" {
		t.Error("an unchanged pod counts as altered")
	}
	if roundabout.Spec.RuntimeClassName = nil; Altered(direct, roundabout) != "RuntimeClass" {
		t.Error("a pod without the RuntimeClass is accepted")
	}
}

func TestDeadlineContinues(t *testing.T) {
	source := parse(t, `{spec: {activeDeadlineSeconds: 100}, status: {startTime: "2026-01-01T00:00:00Z"}}`)
	if got, err := Replacement(source, Request{Node: "b", Now: source.Status.StartTime.Add(time.Minute)}); err != nil || *got.Spec.ActiveDeadlineSeconds != 40 {
		t.Errorf("got %v, %v", got, err)
	}
}

// Two steps with temporary claims end in the spec that one step would give.
func TestTemporaryClaims(t *testing.T) {
	source := parse(t, `spec: {volumes: [{persistentVolumeClaim: {claimName: data}}], containers: [{livenessProbe: {tcpSocket: {port: 80}}}]}`)
	names := map[string]string{"data": "copy", "copy": "data"}
	temporary, err1 := Replacement(source, Request{Node: "a", Wait: time.Minute, Claims: names, Unprobed: true})
	final, err2 := Replacement(temporary, Request{Node: "a", Wait: time.Minute, Claims: names})
	direct, err3 := Replacement(source, Request{Node: "a", Wait: time.Minute})
	if err := errors.Join(err1, err2, err3); err != nil || !reflect.DeepEqual(final, direct) {
		t.Errorf("%v: got\n%v\nwant\n%v", err, final, direct)
	}
	if c := temporary.Spec.Containers[0]; c.LivenessProbe != nil || c.StartupProbe != nil || ClaimOf("", temporary.Spec.Volumes[0]) != "copy" {
		t.Errorf("the temporary pod is %v", temporary)
	}
}

func TestUnmerge(t *testing.T) {
	spec := func(merged string) corev1.PodSpec {
		term := "{matchLabelKeys: [hash], mismatchLabelKeys: [tenant], labelSelector: {matchExpressions: [{key: tenant, operator: NotIn, values: [own]}" + merged + "]}}"
		rules := "{requiredDuringSchedulingIgnoredDuringExecution: [" + term + "], preferredDuringSchedulingIgnoredDuringExecution: [{podAffinityTerm: " + term + "}]}"
		return parse(t, "spec: {affinity: {podAffinity: "+rules+", podAntiAffinity: "+rules+"}}").Spec
	}
	got := spec(", {key: hash, operator: In, values: [h]}, {key: tenant, operator: NotIn, values: [t]}")
	if Unmerge(&got); !reflect.DeepEqual(got, spec("")) {
		t.Errorf("got %v", got.Affinity)
	}
}

func TestFull(t *testing.T) {
	pod, node := parse(t, `spec: {containers: [{resources: {requests: {memory: 3Gi}}}]}`), new(corev1.Node)
	node.Status.Allocatable = corev1.ResourceList{corev1.ResourceMemory: resource.MustParse("8Gi")}
	other := *pod
	if why := Full(pod, 2, node, []corev1.Pod{other}); !strings.Contains(why, "memory would be 9Gi of 8Gi") {
		t.Errorf("beside a running pod: %q", why)
	}
	if other.Status.Phase = corev1.PodSucceeded; Full(pod, 2, node, []corev1.Pod{other}) != "" {
		t.Error("a pod that has ended counts")
	}
}
