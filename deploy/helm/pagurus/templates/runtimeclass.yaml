apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata:
  name: pagurus
  # The kubelet needs it to restart a pod that has migrated.
  annotations: {helm.sh/resource-policy: keep}
handler: pagurus
