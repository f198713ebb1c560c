# Keeps a pod's owner from creating another pod during the hand-over, also while the controller is down.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: pagurus-owner-lock}
spec:
  # A broken policy must not block all pods. The controller tests the lock before it relies on it.
  failurePolicy: Ignore
  paramKind: {apiVersion: pagurus.io/v1alpha1, kind: PodMigration}
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  variables:
    - {name: owner, expression: "params.?status.?lock.?ownerUID.orValue('')"}
    - {name: name, expression: "params.?status.?lock.?podName.orValue('')"}
    - {name: deployment, expression: "params.?status.?lock.?deployment.orValue('')"}
    - {name: owners, expression: "object.metadata.?ownerReferences.orValue([])"}
  validations:
    - expression: variables.name != object.metadata.name || variables.owners.exists(o, o.uid == params.metadata.uid)
      messageExpression: "'PodMigration ' + params.metadata.name + ' is moving the pod of this name'"
      reason: Forbidden
    - expression: >-
        variables.name != '' || !variables.owners.exists(o, o.uid == variables.owner ||
        o.kind == 'ReplicaSet' && o.name == variables.deployment + '-' + object.metadata.?labels[?'pod-template-hash'].orValue(''))
      messageExpression: "'PodMigration ' + params.metadata.name + ' is moving a pod of this owner'"
      reason: Forbidden
    - expression: object.metadata.?annotations[?'pagurus.io/lock-test'].orValue('') != params.metadata.uid + '/' + variables.owner
      message: the lock is in force
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: pagurus-owner-lock}
spec:
  policyName: pagurus-owner-lock
  validationActions: [Deny]
  paramRef: # in the namespace of the pod
    selector: {matchLabels: {pagurus.io/active: "true"}}
    parameterNotFoundAction: Allow
---
# A misspelt value would let a drain restart the namespace's pods without a word.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: pagurus-namespace-label}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [namespaces]}
  validations:
    - expression: object.metadata.?labels[?'pagurus.io/migrate'].orValue('required') in ['if-possible', 'required']
      message: the label pagurus.io/migrate must be if-possible or required
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: pagurus-namespace-label}
spec: {policyName: pagurus-namespace-label, validationActions: [Deny]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: pagurus-evictions}
webhooks:
  {{- range $mode, $failure := dict "if-possible" "Ignore" "required" "Fail" }}
  - name: {{ $mode }}.evictions.pagurus.io
    admissionReviewVersions: [v1]
    sideEffects: NoneOnDryRun
    failurePolicy: {{ $failure }}
    timeoutSeconds: 25
    rules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods/eviction]}
    namespaceSelector:
      matchLabels: {pagurus.io/migrate: {{ $mode }}}
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: [{{ quote $.Release.Namespace }}]}
    clientConfig: {{ include "pagurus.webhook" (list $ $mode) }}
  {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: pagurus-identity}
webhooks:
  # A migrated program may remember its first pod, and name that as the owner of a new object.
  - name: owners.pagurus.io
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    rules:
      - {apiGroups: ["*"], apiVersions: ["*"], operations: [CREATE, UPDATE], resources: ["*"], scope: Namespaced}
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: [{{ quote .Release.Namespace }}, kube-node-lease]}
    matchConditions:
      - name: gets-a-pod-as-owner
        expression: >-
          object.metadata.?ownerReferences.orValue([]).exists(o, o.kind == 'Pod' &&
          (oldObject == null || !oldObject.metadata.?ownerReferences.orValue([]).exists(old, old.uid == o.uid)))
    clientConfig: {{ include "pagurus.webhook" (list . "owners") }}
  # A Service with publishNotReadyAddresses would list the idle pod of a migration. kube-dns still reads Endpoints.
  - name: endpoints.pagurus.io
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    rules:
      - {apiGroups: ["", discovery.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [endpoints, endpointslices]}
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: [{{ quote .Release.Namespace }}]}
    matchConditions:
      - name: may-publish-an-idle-pod
        expression: >-
          request.resource.resource == 'endpoints' ? object.metadata.?labels[?'service.kubernetes.io/headless'].hasValue() :
          has(object.endpoints) && object.endpoints != null && object.endpoints.exists(e, e.?conditions.?ready.orValue(false) &&
          (!e.conditions.?serving.orValue(true) || e.conditions.?terminating.orValue(false)))
    clientConfig: {{ include "pagurus.webhook" (list . "endpoints") }}
