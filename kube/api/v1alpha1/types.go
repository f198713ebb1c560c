package v1alpha1

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// EvictionLabel marks a PodMigration that an eviction has caused.
const EvictionLabel = "pagurus.io/eviction"

// PodMigration migrates a running pod to another node. Deleting it cancels a migration that has not committed.
//
// +kubebuilder:object:root=true
// +kubebuilder:resource:shortName=pm
// +kubebuilder:subresource:status
// +kubebuilder:subresource:scale:specpath=.spec.replicas,statuspath=.status.replicas
// +kubebuilder:printcolumn:name=Pod,type=string,JSONPath=.spec.podName
// +kubebuilder:printcolumn:name=From,type=string,JSONPath=.status.source.node
// +kubebuilder:printcolumn:name=To,type=string,JSONPath=.status.step.replacement.node
// +kubebuilder:printcolumn:name=Phase,type=string,JSONPath=.status.phase
// +kubebuilder:printcolumn:name=Downtime,type=string,JSONPath=.status.downtime
// +kubebuilder:printcolumn:name=New pod,type=string,JSONPath=.status.pod.name
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=.metadata.creationTimestamp
// +kubebuilder:printcolumn:name=Progress,type=string,JSONPath=.status.progress
// +kubebuilder:printcolumn:name=Message,type=string,JSONPath=.status.message,priority=1
type PodMigration struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitzero"`

	// +kubebuilder:validation:XValidation:rule="self == oldSelf",message="the spec cannot be changed; create another PodMigration"
	Spec Spec `json:"spec"`
	// +optional
	Status Status `json:"status,omitzero"`
}

// PodMigrationList is a list of PodMigrations.
//
// +kubebuilder:object:root=true
type PodMigrationList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitzero"`
	Items           []PodMigration `json:"items"`
}

// Spec is the request.
type Spec struct {
	// PodName is a pod in the namespace of the PodMigration.
	// +kubebuilder:validation:MaxLength=253
	// +kubebuilder:validation:Pattern=`^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$`
	PodName string `json:"podName"`
	// PodUID, if set, refuses another pod of that name.
	// +kubebuilder:validation:MaxLength=64
	PodUID string `json:"podUID,omitempty"`
	// NodeName is the destination. If it is empty, the scheduler chooses. The pod's own scheduling constraints always apply.
	// +kubebuilder:validation:MaxLength=253
	// +kubebuilder:validation:Pattern=`^([a-z0-9]([-.a-z0-9]*[a-z0-9])?)?$`
	NodeName string `json:"nodeName,omitempty"`
	// CheckOnly reports blockers and warnings, and changes nothing.
	CheckOnly bool `json:"checkOnly,omitempty"`
	// MaxDowntimeMilliseconds is the estimated downtime at which the pod is frozen. The default is 50.
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=3600000
	MaxDowntimeMilliseconds int32 `json:"maxDowntimeMilliseconds,omitempty"`
	// Strict aborts rather than exceed that downtime.
	Strict bool `json:"strict,omitempty"`
	// AutoConverge slows a pod that writes memory faster than it can be copied.
	AutoConverge bool `json:"autoConverge,omitempty"`
	// Accept turns the blockers whose hints ask for one of these codes into warnings.
	// +kubebuilder:validation:MaxItems=100
	// +kubebuilder:validation:items:Enum=address-in-use;address-missing;cpu-features;database;degraded;descriptor;file-differs;file-missing;host-name;lost;needs-cap-sys-resource;network-path;outside-end;supervised;workload
	Accept *[]string `json:"accept,omitempty"` // the pointer keeps Spec comparable
	// AllowDegraded accepts all codes.
	AllowDegraded bool `json:"allowDegraded,omitempty"`
	// BandwidthBytes limits the copy, in bytes a second.
	// +kubebuilder:validation:Minimum=0
	BandwidthBytes int64 `json:"bandwidthBytes,omitempty"`
	// LingerSeconds is how long the source pod outlives the hand-over, with its token. The default is 60 if a process has
	// read its service account token, 30 if some clients cannot follow the pod's address, and otherwise 0.
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=86400
	LingerSeconds *int32 `json:"lingerSeconds,omitempty"`
	// TimeoutSeconds aborts a migration that has not committed by then. If volumes are copied, it counts from the last progress.
	// +kubebuilder:default=900
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=86400
	TimeoutSeconds int32 `json:"timeoutSeconds,omitempty"`
	// Replicas is always 0. It tells disruption budgets that the pods of a PodMigration are extra ones.
	// +kubebuilder:default=0
	// +kubebuilder:validation:Enum=0
	Replicas int32 `json:"replicas,omitempty"`
}

// A Phase is the state of a migration.
type Phase string

// The phases of a migration in progress.
const (
	Pending     Phase = "Pending"     // nothing has been changed
	Preparing   Phase = "Preparing"   // the replacement pod is starting
	Copying     Phase = "Copying"     // pre-copy, freeze and commit
	HandingOver Phase = "HandingOver" // the processes run in the replacement, which is passed to the source's owner
	Forwarding  Phase = "Forwarding"  // the old address still leads to the replacement
	Finishing   Phase = "Finishing"   // the source pod is ending
	Aborting    Phase = "Aborting"    // the replacement is being removed
)

// The final phases.
const (
	Succeeded  Phase = "Succeeded"
	Checked    Phase = "Checked"    // checkOnly has found no blocker
	Refused    Phase = "Refused"    // there are blockers; the source is unchanged
	Aborted    Phase = "Aborted"    // it failed or was cancelled; the source is unchanged
	Incomplete Phase = "Incomplete" // it has committed, but something was lost
)

// Final reports a migration that has ended.
func (p Phase) Final() bool {
	return slices.Contains([]Phase{Succeeded, Checked, Refused, Aborted, Incomplete}, p)
}

// The types of conditions. The reason of each is the phase.
const (
	ConditionCommitted = "Committed" // the processes have left the source pod
	ConditionFinished  = "Finished"  // the phase is final
	ConditionSucceeded = "Succeeded" // the phase is Succeeded or Checked
)

// Status is the result, and the controller's journal.
type Status struct {
	Phase Phase `json:"phase,omitempty"`
	// Conditions are Committed, Finished and Succeeded.
	// +listType=map
	// +listMapKey=type
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// Since is when the phase began.
	// +optional
	Since metav1.MicroTime `json:"since,omitzero"`
	// Message says what the migration is waiting for, or how it has ended.
	Message string `json:"message,omitempty"`
	// Progress says how much has been copied, in the phase Copying.
	Progress string `json:"progress,omitempty"`
	// Source is the pod as it was.
	// +optional
	Source Pod `json:"source,omitzero"`
	// Pod is where the processes run after the commit.
	// +optional
	Pod Pod `json:"pod,omitzero"`
	// Downtime is the sum of the freezes.
	Downtime *metav1.Duration `json:"downtime,omitempty"`
	Blockers []Finding        `json:"blockers,omitempty"`
	Warnings []Finding        `json:"warnings,omitempty"`
	// Storage is the storage plan of a check.
	Storage []DataPlace `json:"storage,omitempty"`
	// Volumes are the claims that are copied. While there is a lock, it also keeps other pods from using them.
	Volumes []Volume `json:"volumes,omitempty"`
	// Lost lists what has made the migration incomplete.
	Lost []string `json:"lost,omitempty"`

	// Owners are those of the source, which the replacement gets.
	Owners []metav1.OwnerReference `json:"owners,omitempty"`
	// Lock keeps the pod's owner from creating pods. An admission policy enforces it.
	Lock *Lock `json:"lock,omitempty"`
	// Step is the current move. A pod that keeps its name or has volumes needs two.
	// +optional
	Step Step `json:"step,omitzero"`
	// Replicas is always 0.
	Replicas int32 `json:"replicas,omitempty"`
}

// Pod identifies a pod.
type Pod struct {
	Name string    `json:"name,omitempty"`
	UID  types.UID `json:"uid,omitempty"`
	Node string    `json:"node,omitempty"`
	IP   string    `json:"ip,omitempty"`
}

// Finding is a blocker or a warning.
type Finding struct {
	Code   string `json:"code"`
	Detail string `json:"detail"`
	Hint   string `json:"hint,omitempty"`
}

func (f Finding) String() string {
	if f.Hint == "" {
		return f.Detail
	}
	return f.Detail + " (" + f.Hint + ")"
}

// Lock denies the creation of pods for one owner.
type Lock struct {
	OwnerUID types.UID `json:"ownerUID"`
	// Deployment extends the lock to all ReplicaSets of a Deployment.
	Deployment string `json:"deployment,omitempty"`
	// PodName denies that name instead, whoever creates it.
	PodName string           `json:"podName,omitempty"`
	Since   metav1.MicroTime `json:"since"`
}

// Step is one move of the processes, from one pod into another.
type Step struct {
	// Number counts the steps, and their repetitions, from 1.
	Number      int32 `json:"number"`
	Source      Pod   `json:"source"`
	Replacement Pod   `json:"replacement"`
	// Deadline is when the step aborts unless it has committed.
	Deadline metav1.Time `json:"deadline"`
	// Migration is the ID that the coordinators know it by.
	Migration string `json:"migration,omitempty"`
	// Tried says that a trial pod has tested the second step, or cannot be created.
	Tried bool `json:"tried,omitempty"`
	// CopiedBytes counts the memory and files that were sent.
	CopiedBytes int64 `json:"copiedBytes,omitempty"`
	// WasReady says that the replacement must become ready.
	WasReady      bool  `json:"wasReady,omitempty"`
	LingerSeconds int32 `json:"lingerSeconds,omitempty"`
	// HandedOver is when the replacement took the source's place.
	HandedOver *metav1.MicroTime `json:"handedOver,omitempty"`
	// Repointed says that the connections no longer need the source pod.
	Repointed bool `json:"repointed,omitempty"`
	// FailingSince is when an agent stopped answering.
	FailingSince *metav1.Time `json:"failingSince,omitempty"`
	// Failure is why the step was aborted.
	Failure string `json:"failure,omitempty"`
}

// Involves reports a migration in progress that works on the pod with a name, or is going to.
func (m *PodMigration) Involves(pod string) bool {
	step := &m.Status.Step
	return !m.Status.Phase.Final() && !m.Spec.CheckOnly && slices.Contains([]string{m.Spec.PodName, step.Source.Name, step.Replacement.Name}, pod)
}

// A DataPlace is a volume or directory of the pod, with what a migration does about it.
type DataPlace struct {
	Path   string `json:"path"`
	Class  string `json:"class"`
	Reason string `json:"reason"`
	// Bytes is unset if the place was not measured.
	Bytes *int64 `json:"bytes,omitempty"`
}

// Volume is a claim whose data is copied to a new PersistentVolume.
type Volume struct {
	// Name is that in the pod's spec.
	Name string `json:"name"`
	// Claim has the new volume in the end, and TemporaryClaim during the copy.
	Claim          string `json:"claim"`
	TemporaryClaim string `json:"temporaryClaim"`
	// Ephemeral says that the claim belongs to its pod.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// From and To are the old and the new PersistentVolume.
	From string `json:"from"`
	To   string `json:"to,omitempty"`
	// FromPath and ToPath are set for volumes of the type hostPath.
	FromPath string `json:"fromPath,omitempty"`
	ToPath   string `json:"toPath,omitempty"`
	// Rebound says that the claim is no longer created again if it is deleted.
	Rebound bool `json:"rebound,omitempty"`
	// KeptUntil is when the old volume gets its reclaim policy back. Without it, the volume stays.
	KeptUntil *metav1.Time `json:"keptUntil,omitempty"`
	// Manifest is the original claim, as JSON.
	Manifest string `json:"manifest"`
}
