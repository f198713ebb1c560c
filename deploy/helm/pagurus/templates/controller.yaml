{{- if has .Release.Namespace .Values.namespaces }}
{{- fail "install Pagurus into a namespace of its own: --namespace pagurus-system --create-namespace" }}
{{- end }}
{{- if not .Values.external.url }}
{{- $labels := include "pagurus.labels" "controller" }}
apiVersion: apps/v1
kind: Deployment
metadata: {name: pagurus-controller, namespace: {{ quote .Release.Namespace }}, labels: {{ $labels }}}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      serviceAccountName: pagurus-controller
      {{- include "pagurus.placement" (list .Values .Values.controller) | nindent 6 }}
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {{ $labels }}}}
      containers:
        - name: controller
          {{- include "pagurus.unprivileged" .Values | nindent 10 }}
          args:
            - controller
            - --state-dir=/dev/shm # an emptyDir would make every drain need --delete-emptydir-data
            - --probe-address=:8081
            - --metrics-address=:8080
            - {{ printf "--coordinator-nodes=%s" .Values.coordinatorNodes | quote }}
            {{- with (.Values.volumes).keep }}
            - --keep-volumes={{ . }}
            {{- end }}
            {{- with .Values.linger }}
            - --linger={{ . }}
            {{- end }}
          ports: [{name: metrics, containerPort: 8080}]
          readinessProbe: {httpGet: {path: /readyz, port: 8081}, periodSeconds: 2, timeoutSeconds: 5}
          # A drain also evicts this pod. An eviction that found the webhook closed would restart its pod.
          lifecycle: {preStop: {sleep: {seconds: 8}}}
---
apiVersion: v1
kind: Service
metadata: {name: pagurus-controller, namespace: {{ quote .Release.Namespace }}, labels: {{ $labels }}}
spec:
  selector: {{ $labels }}
  ports: [{name: webhook, port: 443, targetPort: 9443}, {name: metrics, port: 8080}]
{{- if gt (int .Values.controller.replicas) 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: pagurus-controller, namespace: {{ quote .Release.Namespace }}, labels: {{ $labels }}}
spec:
  minAvailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {{ $labels }}}
{{- end }}
---
# Uninstalling in the middle of a migration would leave a pod frozen, or without its owner.
apiVersion: batch/v1
kind: Job
metadata:
  name: pagurus-quiesce
  namespace: {{ quote .Release.Namespace }}
  annotations: {helm.sh/hook: pre-delete, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
spec:
  activeDeadlineSeconds: 300
  template:
    metadata: {labels: {{ include "pagurus.labels" "quiesce" }}}
    spec:
      serviceAccountName: pagurus-controller
      restartPolicy: OnFailure
      {{- include "pagurus.placement" (list .Values .Values.controller) | nindent 6 }}
      containers:
        - name: quiesce
          {{- include "pagurus.unprivileged" .Values | nindent 10 }}
          args: [quiesce]
{{- end }}
