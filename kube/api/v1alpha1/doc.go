// Package v1alpha1 defines the PodMigration resource. The types are plain data.
//
// +kubebuilder:object:generate=true
// +groupName=pagurus.io
package v1alpha1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// GroupVersion is that of the types.
var GroupVersion = schema.GroupVersion{Group: "pagurus.io", Version: "v1alpha1"}

// AddToScheme registers the types.
func AddToScheme(s *runtime.Scheme) error {
	s.AddKnownTypes(GroupVersion, &PodMigration{}, &PodMigrationList{})
	metav1.AddToGroupVersion(s, GroupVersion)
	return nil
}
