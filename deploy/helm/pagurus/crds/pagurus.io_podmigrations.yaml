---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
  name: podmigrations.pagurus.io
spec:
  group: pagurus.io
  names:
    kind: PodMigration
    listKind: PodMigrationList
    plural: podmigrations
    shortNames:
    - pm
    singular: podmigration
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.podName
      name: Pod
      type: string
    - jsonPath: .status.source.node
      name: From
      type: string
    - jsonPath: .status.step.replacement.node
      name: To
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.downtime
      name: Downtime
      type: string
    - jsonPath: .status.pod.name
      name: New pod
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.progress
      name: Progress
      type: string
    - jsonPath: .status.message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: PodMigration migrates a running pod to another node. Deleting
          it cancels a migration that has not committed.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          spec:
            description: Spec is the request.
            properties:
              accept:
                description: Accept turns the blockers whose hints ask for one of
                  these codes into warnings.
                items:
                  enum:
                  - address-in-use
                  - address-missing
                  - cpu-features
                  - database
                  - degraded
                  - descriptor
                  - file-differs
                  - file-missing
                  - host-name
                  - lost
                  - needs-cap-sys-resource
                  - network-path
                  - outside-end
                  - supervised
                  - workload
                  type: string
                maxItems: 100
                type: array
              allowDegraded:
                description: AllowDegraded accepts all codes.
                type: boolean
              autoConverge:
                description: AutoConverge slows a pod that writes memory faster than
                  it can be copied.
                type: boolean
              bandwidthBytes:
                description: BandwidthBytes limits the copy, in bytes a second.
                format: int64
                minimum: 0
                type: integer
              checkOnly:
                description: CheckOnly reports blockers and warnings, and changes
                  nothing.
                type: boolean
              lingerSeconds:
                description: |-
                  LingerSeconds is how long the source pod outlives the hand-over, with its token. The default is 60 if a process has
                  read its service account token, 30 if some clients cannot follow the pod's address, and otherwise 0.
                format: int32
                maximum: 86400
                minimum: 0
                type: integer
              maxDowntimeMilliseconds:
                description: MaxDowntimeMilliseconds is the estimated downtime at
                  which the pod is frozen. The default is 50.
                format: int32
                maximum: 3600000
                minimum: 1
                type: integer
              nodeName:
                description: NodeName is the destination. If it is empty, the scheduler
                  chooses. The pod's own scheduling constraints always apply.
                maxLength: 253
                pattern: ^([a-z0-9]([-.a-z0-9]*[a-z0-9])?)?$
                type: string
              podName:
                description: PodName is a pod in the namespace of the PodMigration.
                maxLength: 253
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              podUID:
                description: PodUID, if set, refuses another pod of that name.
                maxLength: 64
                type: string
              replicas:
                default: 0
                description: Replicas is always 0. It tells disruption budgets that
                  the pods of a PodMigration are extra ones.
                enum:
                - 0
                format: int32
                type: integer
              strict:
                description: Strict aborts rather than exceed that downtime.
                type: boolean
              timeoutSeconds:
                default: 900
                description: TimeoutSeconds aborts a migration that has not committed
                  by then. If volumes are copied, it counts from the last progress.
                format: int32
                maximum: 86400
                minimum: 1
                type: integer
            required:
            - podName
            type: object
            x-kubernetes-validations:
            - message: the spec cannot be changed; create another PodMigration
              rule: self == oldSelf
          status:
            description: Status is the result, and the controller's journal.
            properties:
              blockers:
                items:
                  description: Finding is a blocker or a warning.
                  properties:
                    code:
                      type: string
                    detail:
                      type: string
                    hint:
                      type: string
                  required:
                  - code
                  - detail
                  type: object
                type: array
              conditions:
                description: Conditions are Committed, Finished and Succeeded.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: |-
                        lastTransitionTime is the last time the condition transitioned from one status to another.
                        This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: |-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: |-
                        observedGeneration represents the .metadata.generation that the condition was set based upon.
                        For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date
                        with respect to the current state of the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: |-
                        reason contains a programmatic identifier indicating the reason for the condition's last transition.
                        Producers of specific condition types may define expected values and meanings for this field,
                        and whether the values are considered a guaranteed API.
                        The value should be a CamelCase string.
                        This field may not be empty.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 316
                      pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              downtime:
                description: Downtime is the sum of the freezes.
                type: string
              lock:
                description: Lock keeps the pod's owner from creating pods. An admission
                  policy enforces it.
                properties:
                  deployment:
                    description: Deployment extends the lock to all ReplicaSets of
                      a Deployment.
                    type: string
                  ownerUID:
                    description: |-
                      UID is a type that holds unique ID values, including UUIDs.  Because we
                      don't ONLY use UUIDs, this is an alias to string.  Being a type captures
                      intent and helps make sure that UIDs and names do not get conflated.
                    type: string
                  podName:
                    description: PodName denies that name instead, whoever creates
                      it.
                    type: string
                  since:
                    format: date-time
                    type: string
                required:
                - ownerUID
                - since
                type: object
              lost:
                description: Lost lists what has made the migration incomplete.
                items:
                  type: string
                type: array
              message:
                description: Message says what the migration is waiting for, or how
                  it has ended.
                type: string
              owners:
                description: Owners are those of the source, which the replacement
                  gets.
                items:
                  description: |-
                    OwnerReference contains enough information to let you identify an owning
                    object. An owning object must be in the same namespace as the dependent, or
                    be cluster-scoped, so there is no namespace field.
                  properties:
                    apiVersion:
                      description: API version of the referent.
                      type: string
                    blockOwnerDeletion:
                      description: |-
                        If true, AND if the owner has the "foregroundDeletion" finalizer, then
                        the owner cannot be deleted from the key-value store until this
                        reference is removed.
                        See https://kubernetes.io/docs/concepts/architecture/garbage-collection/#foreground-deletion
                        for how the garbage collector interacts with this field and enforces the foreground deletion.
                        Defaults to false.
                        To set this field, a user needs "delete" permission of the owner,
                        otherwise 422 (Unprocessable Entity) will be returned.
                      type: boolean
                    controller:
                      description: If true, this reference points to the managing
                        controller.
                      type: boolean
                    kind:
                      description: |-
                        Kind of the referent.
                        More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
                      type: string
                    name:
                      description: |-
                        Name of the referent.
                        More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names#names
                      type: string
                    uid:
                      description: |-
                        UID of the referent.
                        More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names#uids
                      type: string
                  required:
                  - apiVersion
                  - kind
                  - name
                  - uid
                  type: object
                  x-kubernetes-map-type: atomic
                type: array
              phase:
                description: A Phase is the state of a migration.
                type: string
              pod:
                description: Pod is where the processes run after the commit.
                properties:
                  ip:
                    type: string
                  name:
                    type: string
                  node:
                    type: string
                  uid:
                    description: |-
                      UID is a type that holds unique ID values, including UUIDs.  Because we
                      don't ONLY use UUIDs, this is an alias to string.  Being a type captures
                      intent and helps make sure that UIDs and names do not get conflated.
                    type: string
                type: object
              progress:
                description: Progress says how much has been copied, in the phase
                  Copying.
                type: string
              replicas:
                description: Replicas is always 0.
                format: int32
                type: integer
              since:
                description: Since is when the phase began.
                format: date-time
                type: string
              source:
                description: Source is the pod as it was.
                properties:
                  ip:
                    type: string
                  name:
                    type: string
                  node:
                    type: string
                  uid:
                    description: |-
                      UID is a type that holds unique ID values, including UUIDs.  Because we
                      don't ONLY use UUIDs, this is an alias to string.  Being a type captures
                      intent and helps make sure that UIDs and names do not get conflated.
                    type: string
                type: object
              step:
                description: Step is the current move. A pod that keeps its name or
                  has volumes needs two.
                properties:
                  copiedBytes:
                    description: CopiedBytes counts the memory and files that were
                      sent.
                    format: int64
                    type: integer
                  deadline:
                    description: Deadline is when the step aborts unless it has committed.
                    format: date-time
                    type: string
                  failingSince:
                    description: FailingSince is when an agent stopped answering.
                    format: date-time
                    type: string
                  failure:
                    description: Failure is why the step was aborted.
                    type: string
                  handedOver:
                    description: HandedOver is when the replacement took the source's
                      place.
                    format: date-time
                    type: string
                  lingerSeconds:
                    format: int32
                    type: integer
                  migration:
                    description: Migration is the ID that the coordinators know it
                      by.
                    type: string
                  number:
                    description: Number counts the steps, and their repetitions, from
                      1.
                    format: int32
                    type: integer
                  replacement:
                    description: Pod identifies a pod.
                    properties:
                      ip:
                        type: string
                      name:
                        type: string
                      node:
                        type: string
                      uid:
                        description: |-
                          UID is a type that holds unique ID values, including UUIDs.  Because we
                          don't ONLY use UUIDs, this is an alias to string.  Being a type captures
                          intent and helps make sure that UIDs and names do not get conflated.
                        type: string
                    type: object
                  repointed:
                    description: Repointed says that the connections no longer need
                      the source pod.
                    type: boolean
                  source:
                    description: Pod identifies a pod.
                    properties:
                      ip:
                        type: string
                      name:
                        type: string
                      node:
                        type: string
                      uid:
                        description: |-
                          UID is a type that holds unique ID values, including UUIDs.  Because we
                          don't ONLY use UUIDs, this is an alias to string.  Being a type captures
                          intent and helps make sure that UIDs and names do not get conflated.
                        type: string
                    type: object
                  tried:
                    description: Tried says that a trial pod has tested the second
                      step, or cannot be created.
                    type: boolean
                  wasReady:
                    description: WasReady says that the replacement must become ready.
                    type: boolean
                required:
                - deadline
                - number
                - replacement
                - source
                type: object
              storage:
                description: Storage is the storage plan of a check.
                items:
                  description: A DataPlace is a volume or directory of the pod, with
                    what a migration does about it.
                  properties:
                    bytes:
                      description: Bytes is unset if the place was not measured.
                      format: int64
                      type: integer
                    class:
                      type: string
                    path:
                      type: string
                    reason:
                      type: string
                  required:
                  - class
                  - path
                  - reason
                  type: object
                type: array
              volumes:
                description: Volumes are the claims that are copied. While there is
                  a lock, it also keeps other pods from using them.
                items:
                  description: Volume is a claim whose data is copied to a new PersistentVolume.
                  properties:
                    claim:
                      description: Claim has the new volume in the end, and TemporaryClaim
                        during the copy.
                      type: string
                    ephemeral:
                      description: Ephemeral says that the claim belongs to its pod.
                      type: boolean
                    from:
                      description: From and To are the old and the new PersistentVolume.
                      type: string
                    fromPath:
                      description: FromPath and ToPath are set for volumes of the
                        type hostPath.
                      type: string
                    keptUntil:
                      description: KeptUntil is when the old volume gets its reclaim
                        policy back. Without it, the volume stays.
                      format: date-time
                      type: string
                    manifest:
                      description: Manifest is the original claim, as JSON.
                      type: string
                    name:
                      description: Name is that in the pod's spec.
                      type: string
                    rebound:
                      description: Rebound says that the claim is no longer created
                        again if it is deleted.
                      type: boolean
                    temporaryClaim:
                      type: string
                    to:
                      type: string
                    toPath:
                      type: string
                  required:
                  - claim
                  - from
                  - manifest
                  - name
                  - temporaryClaim
                  type: object
                type: array
              warnings:
                items:
                  description: Finding is a blocker or a warning.
                  properties:
                    code:
                      type: string
                    detail:
                      type: string
                    hint:
                      type: string
                  required:
                  - code
                  - detail
                  type: object
                type: array
            type: object
        required:
        - spec
        type: object
    served: true
    storage: true
    subresources:
      scale:
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
      status: {}
