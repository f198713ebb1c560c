// Package journal stores what a restarted agent needs to finish or undo the work of its predecessor.
//
//	STATE_DIR/agent.lock                  held by the running agent
//	STATE_DIR/migrations/ID-SIDE.json     a session; see package session
//	STATE_DIR/inspections/ID.json         the engine's undo plan of an inspection
//	STATE_DIR/streams/NAME.json           a relayed stream; see package relay
//	STATE_DIR/addresses.json              the service addresses; see package network
//	STATE_DIR/hold                        a fault point, for tests
//
// Nothing is synced, and files of another boot are discarded: the state that they undo does not survive a reboot.
// Any goroutine may use a [Journal], but only one at a time may write each file.
package journal

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
)

// The journal's directories.
const (
	Sessions    = "migrations"
	Inspections = "inspections"
	streams     = "streams"
)

// A Journal reads and writes the JSON files of a Store.
type Journal struct {
	Store Store
	Boot  string // the kernel's boot ID
	dir   string // for messages
}

// Write replaces a file atomically.
func (j *Journal) Write(name string, content any) error {
	data, err := json.Marshal(content)
	if err == nil {
		err = j.Store.Write(name, data)
	}
	if err != nil {
		return fmt.Errorf("writing the journal: %w", err)
	}
	return nil
}

// Remove may be repeated.
func (j *Journal) Remove(name string) error {
	if err := j.Store.Remove(name); err != nil {
		return fmt.Errorf("removing from the journal: %w", err)
	}
	return nil
}

// Read decodes a file. A missing one gives fs.ErrNotExist.
func (j *Journal) Read(name string, into any) error {
	data, err := fs.ReadFile(j.Store, name)
	if err == nil {
		err = json.Unmarshal(data, into)
	}
	if err != nil {
		return j.Unreadable(name, err)
	}
	return nil
}

// Unreadable adds the path of a file to an error.
func (j *Journal) Unreadable(name string, err error) error {
	return fmt.Errorf("reading the journal: %s: %w", path.Join(j.dir, name), err)
}

// ReadAll decodes the files of a directory by name. It removes incomplete files and those of another boot.
// An unreadable file is an error, because a frozen process may depend on it.
func ReadAll[T any](j *Journal, dir string, bootOf func(T) string) (map[string]T, error) {
	listed, err := fs.ReadDir(j.Store, dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, j.Unreadable(dir, err)
	}
	all := make(map[string]T)
	for _, f := range listed {
		var content T
		name := path.Join(dir, f.Name())
		if !strings.HasSuffix(name, atomicfile.PartialSuffix) {
			if err := j.Read(name, &content); err != nil {
				return nil, err
			}
			if bootOf(content) == j.Boot {
				all[name] = content
				continue
			}
		}
		if err := j.Remove(name); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// A planFile is the file of an inspection or stream.
type planFile struct {
	Boot string `json:"boot"`
	Plan any    `json:"plan"`
}

// WritePlan saves the plan of an inspection or stream.
func (j *Journal) WritePlan(dir, id string, plan any) error {
	return j.Write(path.Join(dir, id+".json"), planFile{j.Boot, plan})
}

// RemovePlan undoes WritePlan.
func (j *Journal) RemovePlan(dir, id string) error { return j.Remove(path.Join(dir, id+".json")) }

// Plans returns the plans in a directory by ID.
func (j *Journal) Plans(dir string) (map[string]json.RawMessage, error) {
	type stored struct {
		Boot string
		Plan json.RawMessage
	}
	files, err := ReadAll(j, dir, func(f stored) string { return f.Boot })
	plans := make(map[string]json.RawMessage)
	for name, f := range files {
		plans[strings.TrimSuffix(path.Base(name), ".json")] = f.Plan
	}
	return plans, err
}

// WriteStream implements relay.Journal, as do the next two methods.
func (j *Journal) WriteStream(name string, plan any) error { return j.WritePlan(streams, name, plan) }

// RemoveStream undoes WriteStream.
func (j *Journal) RemoveStream(name string) error { return j.RemovePlan(streams, name) }

// Streams returns the saved streams.
func (j *Journal) Streams() (map[string]json.RawMessage, error) { return j.Plans(streams) }
