// Package runc manages containers that were started with runc run --detach. Both hosts have the bundle at the same path.
package runc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

const program = "runc"

// Manager is a [container.Manager].
type Manager struct{ container.Base }

var traits = container.Traits{Manager: program, Client: program, Daemonless: true}

// New returns the manager of a host.
func New(gates oci.Gates) Manager { return Manager{container.Base{Gates: gates, Traits: traits}} }

// Claim implements [container.Manager].
func (r Manager) Claim(_ context.Context, candidates []*sandbox.Found) error {
	running, err := oci.Default.Running()
	if err != nil {
		return fmt.Errorf("listing runc's containers: %w", err)
	}
	for _, f := range candidates {
		if state, ok := running[f.PID]; ok {
			f.Supervisor = 0
			container.Take(f, r, state.ID, state.ID, state.Bundle)
		}
	}
	return nil
}

type containerSpec struct {
	Bundle string
	Digest string    // of config.json
	Logs   [3]string // the host's files behind stdout and stderr, by descriptor
}

// Describe implements [sandbox.Manager].
func (r Manager) Describe(ctx context.Context, f *sandbox.Found, _ migrate.Options, s *sandbox.Sandbox, member *sandbox.Member) error {
	text, err := command.Output(ctx, program, "state", f.ID)
	if err != nil {
		return err
	}
	var state struct{ Status string }
	if err := json.Unmarshal([]byte(text), &state); err != nil {
		return fmt.Errorf("decoding the output of runc state: %w", err)
	}
	if state.Status == "paused" {
		return container.RefusePaused(f.Name, "runc resume")
	}
	if err := traits.CheckService(ctx, f, container.Origin{}); err != nil {
		return err
	}
	config, err := traits.Describe(f, s, member, program)
	if err != nil {
		return err
	}
	if !config.Root.Readonly {
		return sandbox.Refusef("set root.readonly in its config.json and write to tmpfs or bind mounts", "container %s can write to its bundle, which is not copied", f.Name)
	}
	spec := containerSpec{Bundle: f.Bundle}
	container.DescribeBinds(member, f.Bundle, config.Mounts)
	for fd := range spec.Logs {
		var st, there unix.Stat_t
		proc, name := procfs.Process{PID: f.PID}, fmt.Sprint("fd/", fd)
		link, err := proc.Link(name)
		if err != nil || unix.Stat(proc.Path(name), &st) != nil {
			continue
		}
		if fd != unix.Stdin && st.Mode&unix.S_IFMT == unix.S_IFREG && unix.Stat(link, &there) == nil && st.Dev == there.Dev && st.Ino == there.Ino {
			spec.Logs[fd], member.Streams = link, append(member.Streams, [2]uint64{st.Dev, st.Ino})
		}
	}
	if spec.Digest, err = command.Digest(filepath.Join(f.Bundle, "config.json")); err != nil {
		return err
	}
	member.Spec, err = json.Marshal(spec)
	return err
}

// Check implements [sandbox.Manager].
func (r Manager) Check(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[containerSpec](in)
	if err != nil {
		return err
	}
	if err := oci.Default.Check(ctx); err != nil {
		return err
	}
	const hint = "copy the source's bundle to the same path on the destination"
	switch digest, err := command.Digest(filepath.Join(spec.Bundle, "config.json")); {
	case procfs.UnlessGone(err) != nil:
		return err
	case err != nil || !filepath.IsAbs(spec.Bundle):
		return sandbox.Refusef(hint, "the destination does not have the bundle %s", spec.Bundle)
	case digest != spec.Digest:
		return sandbox.Refusef(hint, "%s/config.json differs on the destination", spec.Bundle)
	case oci.Default.Exists(in.Name):
		return container.RefuseName(in.Name, "runc delete")
	}
	return nil
}

// Start implements [sandbox.Manager].
func (r Manager) Start(ctx context.Context, s sandbox.Start) (int, error) {
	spec, err := sandbox.SpecOf[containerSpec](s.Instance)
	if err != nil {
		return 0, err
	}
	if err := errors.Join(r.Install(oci.Default), r.Close(s, s.Name)); err != nil {
		return 0, err
	}
	log := filepath.Join(r.Dir(s.ID), "log")
	cmd, err := command.New(ctx, program, "--log", log, "create", "--bundle", spec.Bundle, s.ID)
	if err != nil {
		return 0, err
	}
	var streams [3]*os.File
	for fd := unix.Stdout; fd <= unix.Stderr; fd++ {
		if spec.Logs[fd] == "" {
			spec.Logs[fd] = os.DevNull
		}
		if streams[fd], err = os.OpenFile(spec.Logs[fd], os.O_WRONLY|os.O_APPEND|os.O_CREATE|unix.O_NOFOLLOW, 0o600); err != nil {
			return 0, sandbox.Refusef("create its directory on the destination", "cannot open the container's log: %v", err)
		}
		defer streams[fd].Close()
	}
	cmd.Path, cmd.Stdout, cmd.Stderr = r.Wrapper(oci.Default), streams[unix.Stdout], streams[unix.Stderr]
	command.Detach(cmd, r.Host.Group)
	if _, err := command.Run(ctx, cmd, "runc create"); err != nil {
		said, _ := os.ReadFile(log)
		return 0, fmt.Errorf("%w%s", err, said)
	}
	if _, err := command.Output(ctx, program, "start", s.ID); err != nil {
		return 0, err
	}
	return oci.Default.PID(s.ID)
}

// Remove implements [sandbox.Manager].
func (r Manager) Remove(ctx context.Context, in *sandbox.Instance) error {
	if ids, err := r.Of(in); in.Migration != "" && !slices.Contains(ids, in.ID) {
		return err
	}
	_, err := command.Output(ctx, program, "delete", "--force", in.ID)
	return err
}
