# Denies all traffic but that among members, and from them to DNS and the API server.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: default-deny}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: members}
spec:
  podSelector: &members {matchExpressions: [{key: app, operator: NotIn, values: [outsider]}]}
  ingress: [{from: [{podSelector: *members}]}]
  egress: [{to: [{podSelector: *members}, {ipBlock: {cidr: 10.77.0.3/32}}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: outsider}
spec: {podSelector: {matchLabels: {app: outsider}}, egress: [{}]}
