// Package ns dumps, checks and restores membership of namespaces and cgroups.
package ns
