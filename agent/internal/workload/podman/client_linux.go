package podman

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// globals are the options that select the store and the managers which the container belongs to. A store
// knows its storage driver and network backend itself, and refuses the names that another version of Podman has for them.
var globals = []string{
	"--root", "--runroot", "--tmpdir", "--volumepath", "--storage-opt", "--cgroup-manager",
	"--network-config-dir", "--events-backend",
}

// A client runs Podman with the options of one store.
type client struct {
	Global  map[string][]string // by flag
	runtime string              // an OCI runtime that exists; Podman insists on one
}

// clientOf takes the options from conmon's exit command. Global is nil if there is none.
func clientOf(f *sandbox.Found) client {
	var cleanup []string
	for i, argument := range f.Arguments[:len(f.Arguments)-1] {
		if argument == "--exit-command-arg" {
			cleanup = append(cleanup, f.Arguments[i+1])
		}
	}
	c := client{runtime: command.Flag(f.Arguments, "-r")}
	if len(cleanup) > 0 {
		c.Global = make(map[string][]string)
	}
	for i := 1; i < len(cleanup); i++ {
		if flag := cleanup[i-1]; slices.Contains(globals, flag) && cleanup[i] != "" {
			c.Global[flag] = append(c.Global[flag], cleanup[i])
		}
	}
	return c
}

// decode runs a command that prints JSON. Some versions of Podman print a list for a single object.
func (c client) decode(ctx context.Context, into any, args ...string) error {
	text, err := c.run(ctx, args...)
	if err != nil {
		return err
	}
	var list []json.RawMessage
	if json.Unmarshal([]byte(text), &list) == nil && len(list) == 1 {
		text = string(list[0])
	}
	if err := json.Unmarshal([]byte(text), into); err != nil {
		return fmt.Errorf("decoding the output of podman %s: %w", strings.Join(args[:2], " "), err)
	}
	return nil
}

func (c client) arguments(args ...string) (all []string) {
	for _, flag := range globals {
		for _, value := range c.Global[flag] {
			all = append(all, flag+"="+value)
		}
	}
	return append(all, args...)
}

func (c client) run(ctx context.Context, args ...string) (string, error) {
	return command.Output(ctx, program, c.arguments(append([]string{"--runtime=" + c.runtime}, args...)...)...)
}

// has reports whether an image, container or network exists. Only exit code 1 means that it does not.
func (c client) has(ctx context.Context, kind, name string) (bool, error) {
	_, err := c.run(ctx, kind, "exists", "--", name)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 {
		return false, nil
	}
	return err == nil, err
}

// imageID is empty if there is no such image.
func (c client) imageID(ctx context.Context, name string) (string, error) {
	if found, err := c.has(ctx, "image", name); !found {
		return "", err
	}
	return c.run(ctx, "image", "inspect", "--format={{.Id}}", "--", name)
}

func (c client) inspect(ctx context.Context, id string) (*inspection, error) {
	var raw json.RawMessage
	if err := c.decode(ctx, &raw, "container", "inspect", "--", id); err != nil {
		return nil, err
	}
	typed := &inspection{raw: raw}
	if err := json.Unmarshal(raw, typed); err != nil {
		return nil, fmt.Errorf("decoding the output of podman inspect: %w", err)
	}
	return typed, nil
}
