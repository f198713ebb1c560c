// Package kubernetes manages the containers that the kubelet runs through containerd. It has no credentials
// for the API server, and neither creates nor removes a container: the controller creates a replacement pod,
// whose containers start as placeholders, and deletes the source pod.
//
// The [Manager] takes part in the migration itself. Its [Manager.Operations] are the steps before and after.
// Any goroutine may call them. kube/DESIGN.md describes the whole transfer.
package kubernetes
