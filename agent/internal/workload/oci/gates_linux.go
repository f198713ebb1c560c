package oci

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A gate is a directory, named after a container's ID, that exists from before its start until the commit.
// While it exists, the wrapper passes the container's runtime commands to [Gate]:
//
//	create   runs once, with the placeholder and the agent's capabilities; a restart is refused
//	exec     waits for the commit, and fails after an abort
//
// Gates survive a reboot, so that a restart policy cannot start an unfinished container.

// GateCommand is the first argument with which the wrapper calls the agent's program.
const GateCommand = "runc-gate"

// Gates are the gates of a host.
type Gates struct{ Host *sandbox.Host }

// Wrapper is the path of the script that container managers use in place of a runtime.
func (g Gates) Wrapper(r Runtime) string { return filepath.Join(g.Host.Dir, r.Program()) }

// Dir is the gate of a container.
func (g Gates) Dir(id string) string { return filepath.Join(g.Host.Dir, "gates", id) }

// InstallAll writes the wrappers of the runtimes that the host has.
func (g Gates) InstallAll() {
	for _, r := range runtimes {
		_ = g.Install(r) // a migration reports what is missing
	}
}

// Install writes a wrapper. Without a gate it only calls the runtime, so containers keep working after Pagurus is removed.
func (g Gates) Install(r Runtime) error {
	runc, err := command.LookPath(r.Program())
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	self, _ = procfs.CutDeleted(self)
	quote := func(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }
	script := fmt.Sprintf(`#!/bin/sh
# Written by migrate-agent. Containers that have migrated to this host need this file.
dir=%s agent=%s runtime=%s id= bundle= killed=
for word; do
	[ "$id" != --bundle ] || bundle=$word
	[ "$id" != kill ] || killed=$word
	id=$word
done
[ -n "$id" ] && [ -e "$dir/gates/$id/%s" ] && exec "$agent" %s "$dir/gates/$id" "$runtime" "$@"
%sexec "$runtime" "$@"
`, quote(g.Host.Dir), quote(self), quote(runc), closedMarker, GateCommand, podScript)
	if old, _ := os.ReadFile(g.Wrapper(r)); string(old) == script {
		return nil
	}
	if err := os.MkdirAll(g.Dir(""), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(g.Wrapper(r), []byte(script), 0o700)
}

// closedMarker is the file that makes a directory a gate.
const closedMarker = "closed"

// abortedMarker is in the gate of a container that is being removed.
const abortedMarker = "aborted"

// lentFile lists the agent's capabilities in a gate. The runtime may have more, which the restore would not drop.
const lentFile = "capabilities"

// Close journals the container's ID and creates its gate.
func (g Gates) Close(s sandbox.Start, id string) error {
	if !sandbox.ValidName(id) {
		return fmt.Errorf("%s returned the invalid container ID %q", s.Manager, id)
	}
	s.ID = id
	if err := s.Save(); err != nil {
		return err
	}
	return g.Create(s.Migration, id)
}

// Create creates a gate of a migration. Renaming its directory gives it to another container.
func (g Gates) Create(migration, id string) error { return g.create(migration, id, boundingSet()) }

func (g Gates) create(migration, id string, lent []string) error {
	if err := errors.Join(os.RemoveAll(g.Dir(id)), os.MkdirAll(g.Dir(id), 0o700)); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(g.Dir(id), lentFile), []byte(strings.Join(lent, " ")), 0o600); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(g.Dir(id), closedMarker), []byte(migration), 0o600)
}

// Of returns the IDs of the containers that the instance's migration has gates for.
func (g Gates) Of(in *sandbox.Instance) (ids []string, err error) {
	if in.Migration == "" {
		return nil, nil
	}
	entries, err := os.ReadDir(g.Dir(""))
	err = procfs.UnlessGone(err) // it may never have been created
	for _, e := range entries {
		owner, failure := os.ReadFile(filepath.Join(g.Dir(e.Name()), closedMarker))
		if err = errors.Join(err, procfs.UnlessGone(failure)); string(owner) == in.Migration {
			ids = append(ids, e.Name())
		}
	}
	return ids, err
}

// Abort makes waiting exec commands fail. Podman cannot remove a container while one waits.
// Errors, such as a full disk, are ignored: they must not prevent the removal.
func (g Gates) Abort(in *sandbox.Instance) {
	ids, _ := g.Of(in)
	for _, id := range ids {
		_ = os.WriteFile(filepath.Join(g.Dir(id), abortedMarker), nil, 0o600)
	}
}

// Open removes the gates of an instance.
func (g Gates) Open(in *sandbox.Instance) error {
	ids, err := g.Of(in)
	for _, id := range ids {
		err = errors.Join(err, os.RemoveAll(g.Dir(id)))
	}
	return err
}
