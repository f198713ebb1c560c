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

// State identifies a container.
type State struct{ ID, Bundle string }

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

// Program implements [Runtime], as do Check and Revoke.
func (Runc) Program() string { return "runc" }

func (r Runc) Check(ctx context.Context) error { return checkVersion(ctx, r, 1, 1) }

// Exists reports whether an ID is taken.
func (r Runc) Exists(id string) bool { return command.Exists(filepath.Join(r.Root, id)) }

// PID returns the init of a container.
func (r Runc) PID(id string) (int, error) {
	var s runcState
	err := readJSON(r.stateFile(id), &s)
	return s.PID, err
}

// Running returns the containers by the PID of their init.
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
