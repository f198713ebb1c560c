{{ include "pagurus.account" (list "pagurus-controller" .Release.Namespace) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: pagurus-controller}
rules:
  - {apiGroups: [pagurus.io], resources: [podmigrations], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [pagurus.io], resources: [podmigrations/status], verbs: [update]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list]}
  - {apiGroups: [""], resources: [namespaces], verbs: [get]}
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
  - {apiGroups: [admissionregistration.k8s.io], resources: [validatingwebhookconfigurations], resourceNames: [pagurus-evictions], verbs: [get, patch]}
  - {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations], resourceNames: [pagurus-identity], verbs: [get, patch]}
  {{- if (.Values.volumes).enabled }}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [get]}
  {{- end }}
  {{- if not .Values.external.url }}
  - {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [list]}
  - {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests/approval, certificatesigningrequests/status], verbs: [update]}
  - {apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [pagurus.io/node], verbs: [approve, sign]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: pagurus-controller, namespace: {{ quote .Release.Namespace }}}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [pagurus-authority, pagurus-cluster], verbs: [get, update]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [pagurus-aliases], verbs: [get, update]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [pagurus-controller], verbs: [get, update]}
---
# What the controller needs in a namespace whose pods migrate.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: pagurus-pods}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [pods/status], verbs: [patch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get{{ if (.Values.volumes).enabled }}, create{{ end }}]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  - {apiGroups: [""], resources: [services], verbs: [list]}
  - {apiGroups: [apps], resources: [deployments, replicasets, statefulsets], verbs: [get]}
  - {apiGroups: [batch], resources: [jobs], verbs: [get]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, patch, delete]}
  # Objects that a pod may own. Changing an object's owner can need the right to delete it.
  - {apiGroups: [""], resources: [configmaps, endpoints, persistentvolumeclaims, secrets, serviceaccounts, services], verbs: [list, patch, delete]}
  - {apiGroups: [apps], resources: [daemonsets, deployments, replicasets, statefulsets], verbs: [list, patch, delete]}
  - {apiGroups: [batch], resources: [cronjobs, jobs], verbs: [list, patch, delete]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [list, patch, delete]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, patch, delete]}
  - {apiGroups: [networking.k8s.io], resources: [ingresses, networkpolicies], verbs: [list, patch, delete]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list, patch, delete]}
  {{- range .Values.dependents }}
  - {apiGroups: {{ toJson .apiGroups }}, resources: {{ toJson .resources }}, verbs: [list, patch, delete]}
  {{- end }}
  # For clusters with the admission plugin OwnerReferencesPermissionEnforcement.
  - {apiGroups: [""], resources: [pods/finalizers], verbs: [update]}
  - {apiGroups: [apps], resources: [replicasets/finalizers, statefulsets/finalizers], verbs: [update]}
  - {apiGroups: [batch], resources: [jobs/finalizers], verbs: [update]}
{{- range ternary (list "") .Values.namespaces .Values.allNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ if not $.Values.allNamespaces }}RoleBinding{{ else }}ClusterRoleBinding{{ end }}
metadata: {name: pagurus-controller-pods{{ if . }}, namespace: {{ quote . }}{{ end }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: pagurus-pods}
subjects: [{kind: ServiceAccount, name: pagurus-controller, namespace: {{ quote $.Release.Namespace }}}]
{{- end }}
---
# Users who may edit a namespace may migrate its pods. The status is the controller's alone.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pagurus-edit
  labels: {rbac.authorization.k8s.io/aggregate-to-edit: "true"}
rules:
  - {apiGroups: [pagurus.io], resources: [podmigrations], verbs: [get, list, watch, create, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pagurus-view
  labels: {rbac.authorization.k8s.io/aggregate-to-view: "true"}
rules:
  - {apiGroups: [pagurus.io], resources: [podmigrations], verbs: [get, list, watch]}
