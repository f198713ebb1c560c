// Package cgroup reads what control groups hold a process to, and has other groups do the same, in either version of them
// (cgroups(7); Documentation/admin-guide/cgroup-v2.rst, and cgroup-v1 beside it). It knows nothing of migration, and freezes
// nothing: package freezer does.
//
// Limits are called as version 2 calls them, also where version 1 holds them: so they mean the same on any host.
//
// Its functions may be called from any goroutine.
package cgroup
