# The controller records the former addresses of migrated pods here.
apiVersion: v1
kind: ConfigMap
metadata: {name: pagurus-aliases, namespace: {{ quote .Release.Namespace }}}
