// Package workload talks to the managers of containers and systemd units: runc, Podman, Docker, containerd and systemd.
//
// On the source, [Host.Describe] reads a workload's configuration and [Host.Remove] has its manager remove the frozen
// copy. On the destination, [Host.Start] has the manager start the workload with a placeholder in place of its
// program, so that the entry point never runs. The manager builds the namespaces, mounts and cgroup, and the engine
// then restores into them. [Host.Finish] gives the manager full control after the commit.
//
// Container managers call runc through a wrapper script (gate.go), which changes only the one start that
// a migration expects. Units get a drop-in under /run for the duration of the migration.
//
// The package never stops or traces a process. Its functions may be called from any goroutine, but
// for one [Instance] one at a time.
package workload
