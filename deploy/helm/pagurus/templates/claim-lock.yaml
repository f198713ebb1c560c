{{- if (.Values.volumes).enabled }}
# While a claim moves to a new volume, no other pod may use it and nobody else may create it. The policy
# outlives the release, so that it also protects a migration that an uninstall with --no-hooks has interrupted.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: pagurus-claim-lock, annotations: {helm.sh/resource-policy: keep}}
spec:
  # As for pagurus-owner-lock. The states of the claim and its volumes are a second defence.
  failurePolicy: Ignore
  paramKind: {apiVersion: pagurus.io/v1alpha1, kind: PodMigration}
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods, persistentvolumeclaims]}
  variables:
    - {name: claims, expression: "params.?status.?lock.hasValue() ? params.status.?volumes.orValue([]).map(v, v.claim) : []"}
  validations:
    - expression: >-
        request.resource.resource != 'pods' || object.metadata.?ownerReferences.orValue([]).exists(o, o.uid == params.metadata.uid) ||
        !dyn(object.spec).?volumes.orValue([]).exists(v, v.?persistentVolumeClaim.?claimName.orValue('') in variables.claims)
      messageExpression: "'PodMigration ' + params.metadata.name + ' is moving a claim of this pod'"
      reason: Forbidden
    - expression: >-
        request.resource.resource == 'pods' || !(object.metadata.name in variables.claims) ||
        object.metadata.?annotations[?'pagurus.io/created-for'].orValue('') == params.metadata.uid
      messageExpression: "'PodMigration ' + params.metadata.name + ' is moving the claim of this name'"
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: pagurus-claim-lock, annotations: {helm.sh/resource-policy: keep}}
spec:
  policyName: pagurus-claim-lock
  validationActions: [Deny]
  paramRef:
    selector: {matchLabels: {pagurus.io/active: "true"}}
    parameterNotFoundAction: Allow
{{- end }}
