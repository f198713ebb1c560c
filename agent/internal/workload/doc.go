// Package workload implements the engine contract for a whole host: containers and systemd units run in a
// worker, and plain process trees in the agent.
//
// A workload is a [sandbox.Sandbox] of members, each of which belongs to a [sandbox.Manager]. On the source, the manager
// describes a member and later removes its frozen copy. On the destination, it starts the member with a placeholder
// in place of its program, so that the entry point never runs. The manager builds the namespaces, mounts and cgroup,
// and the engine restores into them. After the commit, the manager gets full control.
//
// Each container of a group is a sandbox with a worker of its own. A departure and an arrival hold what the containers
// have in common, which is their volumes and networks, and package group gives them one freeze and one commit.
//
//	sandbox                            the types and interfaces
//	docker, podman, containerd, runc   container managers; container has what they share, oci the runtime's side
//	kubernetes                         the manager of the kubelet's containers
//	systemd                            the manager of services
//	storage                            plans which data is carried, shared, equal or left
//	settings                           compares a container with its copy
//	command                            runs the managers' programs
//
// [NewManagers] is the only code that chooses between managers. During the freeze, it calls only a [sandbox.StateKeeper].
package workload
