// Package oci is the agent's access to the OCI runtime below the container managers. A [Runtime] hides the runtime's
// private state. [Gates] make the managers start a placeholder, through a wrapper script in place of the runtime.
// Any goroutine may call the package.
package oci

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A Runtime is the only code that knows how an OCI runtime stores its containers.
type Runtime interface {
	// Program is the name of its executable.
	Program() string
	// Check refuses a version whose state may differ from what the other methods expect.
	Check(ctx context.Context) error
	// Running returns the containers in the runtime's default root, by the PID of their init.
	Running() (map[int]State, error)
	// Exists reports whether an ID is taken in the default root, and PID returns the init of that container.
	Exists(id string) bool
	PID(id string) (int, error)
	// Revoke makes a container that was created from a changed bundle look as if it had the original bundle and
	// capabilities, which exec would otherwise inherit. global are the options before the runtime's subcommand.
	Revoke(global []string, id, bundle string, capabilities json.RawMessage) error
}

// State identifies a container.
type State struct{ ID, Bundle string }

// Default is the runtime that containers use on the destination.
var Default Runtime = Runc{Root: "/run/runc"}

// Runc is the [Runtime] for runc.
type Runc struct{ Root string }

// runcState is a part of runc's state.json.
type runcState struct {
	ID     string `json:"id"`
	PID    int    `json:"init_process_pid"`
	Start  uint64 `json:"init_process_start"`
	Config struct {
		Labels []string `json:"labels"`
	} `json:"config"`
}

const bundleLabel = "bundle="

func isBundleLabel(label string) bool { return strings.HasPrefix(label, bundleLabel) }

func (r Runc) stateFile(id string) string { return filepath.Join(r.Root, id, "state.json") }

// Program implements [Runtime], as do the following methods.
func (Runc) Program() string { return "runc" }

func (r Runc) Check(ctx context.Context) error {
	version, err := command.Output(ctx, r.Program(), "--version")
	if err != nil {
		return err
	}
	return command.CheckVersion(r.Program(), version, "1.1.", "1.2.", "1.3.")
}

func (r Runc) Exists(id string) bool { return command.Exists(filepath.Join(r.Root, id)) }

func (r Runc) PID(id string) (int, error) {
	var s runcState
	err := readJSON(r.stateFile(id), &s)
	return s.PID, err
}

func (r Runc) Running() (map[int]State, error) {
	all := make(map[int]State)
	entries, err := os.ReadDir(r.Root)
	if procfs.UnlessGone(err) != nil {
		return nil, err
	}
	for _, e := range slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return !e.IsDir() }) {
		var s runcState
		var stat procfs.Stat
		err := readJSON(r.stateFile(e.Name()), &s)
		if err == nil {
			stat, err = procfs.Process{PID: s.PID}.Stat()
		}
		if procfs.UnlessGone(err) != nil {
			return nil, err
		} else if err != nil || stat.StartTime != s.Start {
			continue
		}
		state := State{ID: s.ID}
		if at := slices.IndexFunc(s.Config.Labels, isBundleLabel); at >= 0 {
			state.Bundle = s.Config.Labels[at][len(bundleLabel):]
		}
		all[s.PID] = state
	}
	return all, nil
}

func (r Runc) Revoke(global []string, id, bundle string, capabilities json.RawMessage) error {
	path := Runc{cmp.Or(command.Flag(global, "--root"), r.Root)}.stateFile(id)
	var state Object
	if err := readJSON(path, &state); err != nil {
		return err
	}
	config := Field[Object](state, "config")
	labels := Field[[]string](config, "labels")
	at := slices.IndexFunc(labels, isBundleLabel)
	if at < 0 || len(Field[[]string](Field[Object](config, "capabilities"), "Bounding")) == 0 {
		return fmt.Errorf("%s has an unknown format", path)
	}
	labels[at] = bundleLabel + bundle
	config.Set("labels", labels)
	if config["capabilities"] = capabilities; capabilities == nil { // runc matches the field names without regard to case
		config.Set("capabilities", Object{})
	}
	state.Set("config", config)
	data, _ := json.Marshal(state)
	return atomicfile.WriteUnsynced(path, data, 0o600)
}
