// Package workload implements the engine contract for a whole host: containers and systemd units run in a
// worker, and plain process trees in the agent.
//
// A workload is a [sandbox.Sandbox] of members, each of which belongs to a [sandbox.Manager]. On the source, the manager
// describes a member and later removes its frozen copy. On the destination, it starts the member with a placeholder
// in place of its program, so that the entry point never runs. The manager builds the namespaces, mounts and cgroup,
// and the engine restores into them. After the commit, the manager gets full control.
//
//	sandbox                            the types and interfaces
//	docker, podman, containerd, runc   container managers; container has what they share, oci the runtime's side
//	systemd                            the manager of services
//	command                            runs the managers' programs
//
// [NewManagers] is the only code that chooses between managers. During the freeze, it calls only a [sandbox.StateKeeper].
package workload
