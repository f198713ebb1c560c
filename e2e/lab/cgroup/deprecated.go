// Package cgroup forwards to package lab/cgroup.
//
// Deprecated: import github.com/pagurus-project/pagurus/lab/cgroup.
package cgroup

import (
	"time"

	"github.com/pagurus-project/pagurus/lab/cgroup"
)

// Types of package lab/cgroup.
type (
	Hierarchy = cgroup.Hierarchy
)

// Clear calls [cgroup.Clear].
func Clear(path string, deadline time.Time) error { return cgroup.Clear(path, deadline) }

// Remove calls [cgroup.Remove].
func Remove(path string, deadline time.Time) error { return cgroup.Remove(path, deadline) }

// Open calls [cgroup.Open].
func Open() (*Hierarchy, error) { return cgroup.Open() }
