package e2e

import (
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func (c *cluster) apply(manifest string) {
	c.expect(0, []string{"sh", "-c", `printf '%s\n' --- "$0" | kubectl apply -f - -n ` + c.namespace, manifest})
}

func ownedBy(pod *corev1.Pod, name string) string {
	return fmt.Sprintf("metadata: {name: %s, ownerReferences: [{apiVersion: v1, kind: Pod, name: %s, uid: %q}]}", name, pod.Name, pod.UID)
}

// own creates a ConfigMap that names a pod as its owner.
func (c *cluster) own(pod *corev1.Pod, name string) {
	c.apply("{apiVersion: v1, kind: ConfigMap, " + ownedBy(pod, name) + "}")
}

func (c *cluster) ownerOf(configMap string) string {
	return c.kubectl("get", "configmap", configMap, "-o=jsonpath={..ownerReferences[*].uid}")
}

// An object of a kind that the chart does not name survives, and passes on once the hint is followed.
func testCustomDependents(c *cluster) {
	c.apply(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: things.example.com}, spec: {group: example.com,
		scope: Namespaced, names: {kind: Thing, plural: things}, versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}`)
	c.deploy("redis", "redis")
	thing := func(name string, owner *corev1.Pod) {
		c.apply("{apiVersion: example.com/v1, kind: Thing, " + ownedBy(owner, name) + "}")
	}
	thing("probe", &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "gone", UID: "0"}})
	c.kubectl("wait", "--for=delete", "thing/probe", "--timeout=2m") // the garbage collector has discovered the kind
	thing("left", c.pod("redis"))
	c.equal("the report names the group", strings.Contains(c.move("redis", nodeB), "without an owner: example.com"), true)
	c.install(external, "dependents[0].apiGroups={example.com}", "dependents[0].resources={things}")
	thing("passed", c.pod("redis"))
	c.move("redis", nodeA)
	c.equal("the owners", c.kubectl("get", "things", "left", "passed", "-o=jsonpath={..ownerReferences[*].uid}"), c.pod("redis").UID)
}
