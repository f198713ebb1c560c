{{- define "pagurus.labels" -}}
{app.kubernetes.io/name: pagurus, app.kubernetes.io/component: {{ . }}}
{{- end }}

{{/* The fields of a pod's spec that all components have. Takes the values and those of the component. */}}
{{- define "pagurus.placement" -}}
{{- $component := index . 1 -}}
imagePullSecrets: {{ toJson (index . 0).imagePullSecrets }}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux" "kubernetes.io/arch" "amd64") $component.nodeSelector | toJson }}
tolerations: {{ toJson $component.tolerations }}
{{- end }}

{{- define "pagurus.unprivileged" -}}
image: {{ quote .image }}
imagePullPolicy: {{ .imagePullPolicy }}
resources: {{ toJson .controller.resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* Binds a Role and a ClusterRole to the service account of the same name. Takes the name and the namespace. */}}
{{- define "pagurus.account" -}}
{{- $name := index . 0 }}{{ $namespace := index . 1 | quote -}}
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ $name }}, namespace: {{ $namespace }}}
{{- range list "Role" "ClusterRole" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ . }}Binding
metadata: {name: {{ $name }}{{ if eq . "Role" }}, namespace: {{ $namespace }}{{ end }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ . }}, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ $namespace }}}]
{{- end }}
{{- end }}

{{/* A webhook's clientConfig, to which the controller adds the CA. Takes the context and the path. */}}
{{- define "pagurus.webhook" -}}
{{- $root := index . 0 }}{{ $path := index . 1 -}}
{{- if $root.Values.external.url -}}
{url: "{{ $root.Values.external.url }}/{{ $path }}"}
{{- else -}}
{service: {name: pagurus-controller, namespace: {{ quote $root.Release.Namespace }}, path: /{{ $path }}}}
{{- end }}
{{- end }}
