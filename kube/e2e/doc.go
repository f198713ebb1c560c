// Package e2e migrates pods in a real Kubernetes cluster, which package kubelab runs. It has only tests, which need root.
package e2e
