package container

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// HashLabel has the hash of a Compose service's definition, which may contain the IDs of other containers.
const HashLabel = "com.docker.compose.config-hash"

// MigrationLabel marks a container that a migration has created, so that an abort removes no other.
const MigrationLabel = "io.pagurus.migration"

// Base has the methods of [sandbox.Manager] that most container managers have in common.
type Base struct {
	oci.Gates
	Traits
}

// HandOver does nothing: a container's placeholder becomes the skeleton.
func (Base) HandOver(context.Context, *sandbox.Member, int) error { return nil }

// Finish opens the container's gate.
func (b Base) Finish(_ context.Context, in *sandbox.Instance) error { return b.Open(in) }

// Traits are the ways in which container managers differ, as far as this package is concerned.
type Traits struct {
	Manager string // its name
	// Client is the program that can wait for a container in the foreground.
	Client string
	// NamedByID says that the client's run command takes the container's ID after the image.
	NamedByID bool
	// Daemonless says that the client is the container's parent, or leaves it to init.
	Daemonless bool
	// HighLevel says that the manager has restart policies and networks, and keeps a directory for each container, such as for /dev/shm.
	HighLevel bool
}

// inStateDirectory reports a path that the manager keeps for a member or its pod.
func (t Traits) inStateDirectory(path string, m *sandbox.Member) bool {
	return t.HighLevel && slices.ContainsFunc([]string{m.ID, m.Infra}, func(id string) bool { return id != "" && strings.Contains(path, "/"+id+"/") })
}

// Name implements [sandbox.Manager].
func (t Traits) Name() string { return t.Manager }

// Verify implements [sandbox.Manager].
func (t Traits) Verify(_ context.Context, _ *sandbox.Sandbox, m *sandbox.Member) error {
	mounts, err := sandbox.MountsOf(m.Placeholder)
	if err != nil {
		return fmt.Errorf("listing the placeholder's mounts: %w", err)
	}
	for _, path := range slices.Concat(m.Layers, m.Fresh()) {
		created := path == "/" || slices.ContainsFunc(m.Created, func(v sandbox.Volume) bool { return v.Path == path })
		if mounts.At(path) == nil && slices.Contains(m.Mounts, path) { // Member.Compare explains that
			continue
		}
		if !created && !mounts.PrivateTmpfs(path, func(onHost string) bool { return t.inStateDirectory(onHost, m) }) {
			return sandbox.Refusef("upgrade the source's agent, or remove that mount",
				"%s of container %s is a directory of the destination host, which the migration would overwrite", path, m.Name)
		}
	}
	return nil
}

// RefusePaused reports a paused container. resume is the command that resumes one.
func RefusePaused(name, resume string) error {
	return sandbox.Refusef("run "+resume+" "+name, "container %s is paused", name)
}

// RefuseImage reports an image that the destination does not have. found is the ID that its name has there.
func RefuseImage(manager, name, id, found string) error {
	hint := fmt.Sprintf("copy the source's image to the destination (%[1]s save, %[1]s load)", manager)
	short := func(id string) string { return fmt.Sprintf("%.12s", strings.TrimPrefix(id, "sha256:")) }
	if found == "" {
		return sandbox.Refusef(hint, "the destination does not have the image %s (%s)", name, short(id))
	}
	return sandbox.Refusef(hint, "the image %s is %s on the source, but %s on the destination", name, short(id), short(found))
}

// RefuseName reports a name that is taken. remove is the command that removes a container.
func RefuseName(name, remove string) error {
	return sandbox.Refusef("rename it, or remove it there with "+remove+" "+name, "a container named %s already exists on the destination", name)
}

// RefuseNetwork reports a missing network whose definition the source has not sent.
func RefuseNetwork(manager, name string) error {
	return sandbox.Refusef("create it there with "+manager+" network create", "the destination does not have the network %s", name)
}
