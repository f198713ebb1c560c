apiVersion: v2
name: pagurus
description: Live migration of running pods between nodes
type: application
version: 0.1.0
kubeVersion: ">=1.32.0-0"
