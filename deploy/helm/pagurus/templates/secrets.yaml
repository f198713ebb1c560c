# The controller fills these, and so needs no right to create Secrets.
{{- range list "pagurus-authority" "pagurus-cluster" }}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ . }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
