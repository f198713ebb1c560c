# The image that "make image" builds.
image: localhost/pagurus:dev
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The namespaces whose pods can migrate. They must exist. The controller may create pods there, and so use their service accounts.
namespaces: [default]
# Grants that in all namespaces instead.
allNamespaces: false

# Objects that a pod owns pass to its replacement. This adds kinds to the built-in ones of templates/rbac.yaml, as in
# {apiGroups: [example.com], resources: ["*"]}. The controller may list, patch and delete them in those namespaces.
dependents: []

# How long a source pod and its token outlive the hand-over, such as 2m. Empty: as long as each needs, up to 60s.
linger: ""

volumes:
  # Lets pods migrate with their ReadWriteOnce and ephemeral claims, which are copied to new volumes. The controller
  # may then create claims in those namespaces, and change any PersistentVolume.
  enabled: false
  # How long an old volume is kept before its reclaim policy applies.
  keep: 24h

controller:
  replicas: 2
  nodeSelector: {}
  tolerations:
    - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
  resources:
    requests: {cpu: 20m, memory: 64Mi}

node:
  nodeSelector: {}
  tolerations:
    - operator: Exists
  # A CPU limit would lengthen freezes.
  resources:
    requests: {cpu: 100m, memory: 128Mi}

# A label selector for the nodes that may run a coordinator, such as pool=system.
coordinatorNodes: ""

containerd:
  # Adds the runtime "pagurus" to containerd's configuration on each node, and restarts containerd once.
  configure: true
  restartCommand: [systemctl, restart, containerd]

external:
  # For nodes that already belong to a Pagurus cluster: installs no pods, and calls the
  # webhook of a controller that you run, such as https://10.0.0.3:9443.
  url: ""
