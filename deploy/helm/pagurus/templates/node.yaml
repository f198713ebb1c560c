{{- if not .Values.external.url }}
{{- $labels := include "pagurus.labels" "node" }}
{{ include "pagurus.account" (list "pagurus-node" .Release.Namespace) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: pagurus-node}
rules:
  - {apiGroups: [certificates.k8s.io], resources: [certificatesigningrequests], verbs: [create, get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: pagurus-node, namespace: {{ quote .Release.Namespace }}}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [pagurus-cluster], verbs: [get]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: pagurus-node, namespace: {{ quote .Release.Namespace }}, labels: {{ $labels }}}
spec:
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      serviceAccountName: pagurus-node
      priorityClassName: system-node-critical
      hostNetwork: true
      hostPID: true
      terminationGracePeriodSeconds: 60
      {{- include "pagurus.placement" (list .Values .Values.node) | nindent 6 }}
      containers:
        - name: node
          image: {{ quote .Values.image }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          resources: {{ toJson .Values.node.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          args:
            - node
            - --name=$(NODE_NAME)
            - --address=$(NODE_IP)
            {{- if .Values.containerd.configure }}
            - --
            {{- toYaml .Values.containerd.restartCommand | nindent 12 }}
            {{- end }}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
          readinessProbe: {httpGet: {host: 127.0.0.1, port: 7424}, periodSeconds: 2, timeoutSeconds: 5}
{{- end }}
