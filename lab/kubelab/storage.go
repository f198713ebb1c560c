package kubelab

import (
	"cmp"
	"context"
	"os"
)

const (
	// Provisioner must be in PATH for [Options.LocalPath].
	Provisioner = "local-path-provisioner"
	// VolumesDir has its volumes on each node.
	VolumesDir = "/srv/local/volumes"
)

const localPathManifest = `apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local-path, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: rancher.io/local-path
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: ConfigMap
metadata: {name: local-path-config, namespace: kube-system}
data:
  config.json: '{"nodePathMap": [{"node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": ["` + VolumesDir + `"]}]}'
  setup: mkdir -p -m 777 "$VOL_DIR"
  teardown: rm -rf "$VOL_DIR"
  helperPod.yaml: '{apiVersion: v1, kind: Pod, metadata: {name: helper}, spec: {containers: [{name: helper-pod, image: "` + Image + `"}]}}'
`

// startStorage runs the provisioner beside the control plane.
func (c *Cluster) startStorage(ctx context.Context) error {
	if !c.options.LocalPath {
		return nil
	}
	manifest := c.file("local-path.yaml")
	if err := os.WriteFile(manifest, []byte(localPathManifest), 0o600); err != nil {
		return err
	}
	return cmp.Or(c.await(ctx, "apply", "-f", manifest),
		daemon(ctx, c.ControlPlane, Provisioner, "start", "--kubeconfig", c.Kubeconfig(), "--namespace", "kube-system", "--service-account-name", "default", "--helper-image", Image))
}
