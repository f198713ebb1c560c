// Package settings is what operators have said, as the replicated log keeps it: hosts' labels, policies, limits, drains, hooks and so on.
// Each is stored as the JSON that the HTTP API serves, so a new field or kind needs no new entry of the log.
//
// Reads are of what this server has applied; only the leader can write. All methods may be called from any goroutine.
package settings

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/migrate"
)

// Log is the replicated log as this package needs it.
type Log interface {
	Put(ctx context.Context, s replog.Setting) error
	Setting(kind, name string) replog.Setting
	Settings(kind string) []replog.Setting
}

// A Store is all kinds of settings.
type Store struct {
	Labels   Table[migrate.Labels] // by host
	Drains   Table[migrate.Drain]  // likewise
	Policies Table[migrate.Policy]
	Limits   Table[migrate.Limits]  // of which there is one, without a name
	Hooks    Table[migrate.Hook]    // with their secrets
	HookLogs Table[migrate.HookLog] // by migration

	Balancing Table[api.Balancing] // one, without a name

	// These are the leader's own notes.
	Departures Table[[]migrate.Departure] // by drained host
	Members    Table[api.Member]          // by NAME/ROLE
	Receipts   Table[Receipt]
}

// A Receipt is the answer to a request that may be repeated.
type Receipt struct {
	Name   string          `json:"name"`
	At     time.Time       `json:"at"`
	Answer json.RawMessage `json:"answer"`
}

// New reads and writes them in a log. The names of the kinds are on disks, and stay for ever.
func New(log Log) *Store {
	return &Store{
		Labels: Table[migrate.Labels]{log, "labels"}, Drains: Table[migrate.Drain]{log, "drain"},
		Policies: Table[migrate.Policy]{log, "policy"}, Limits: Table[migrate.Limits]{log, "limits"},
		Hooks: Table[migrate.Hook]{log, "hook"}, HookLogs: Table[migrate.HookLog]{log, "deliveries"},
		Balancing:  Table[api.Balancing]{log, "balancing"},
		Departures: Table[[]migrate.Departure]{log, "departures"},
		Members:    Table[api.Member]{log, "member"}, Receipts: Table[Receipt]{log, "receipt"},
	}
}

// Check reports what is wrong with a setting that has not come by its route, but in a snapshot. Of kinds that it does not know it says nothing.
func (s *Store) Check(setting replog.Setting) error {
	named := func(name string) error {
		if name != setting.Name {
			return fmt.Errorf("the value has a different name: %.70q", name)
		}
		return nil
	}
	return errors.Join(
		s.Labels.check(setting, migrate.Labels.Validate),
		s.Drains.check(setting, func(d migrate.Drain) error {
			return errors.Join(named(d.Host), inRange(d), d.Options.Validate(), d.Require.Validate())
		}),
		s.Departures.check(setting, func([]migrate.Departure) error { return nil }), // a move validates the options
		s.Policies.check(setting, func(p migrate.Policy) error { return errors.Join(named(p.Name), p.Validate()) }),
		s.Limits.check(setting, func(l migrate.Limits) error { return errors.Join(named(""), inRange(l)) }),
		s.Hooks.check(setting, func(h migrate.Hook) error { return errors.Join(named(h.Name), h.Validate()) }),
		s.HookLogs.check(setting, func(l migrate.HookLog) error { return named(l.Migration) }),
		s.Balancing.check(setting, func(b api.Balancing) error { return errors.Join(named(""), inRange(b), b.Validate()) }),
	)
}

// inRange holds a value to the tags of its type, as routes do.
func inRange[T any](value T) error {
	var document any
	text, err := json.Marshal(value)
	if err == nil {
		err = json.Unmarshal(text, &document)
	}
	return errors.Join(append(huma.NewModelValidator().Validate(reflect.TypeFor[T](), document), err)...)
}

// A Table is the settings of one kind, by name.
type Table[T any] struct {
	log  Log
	kind string
}

// NewTable is for a kind that one package keeps to itself.
func NewTable[T any](log Log, kind string) Table[T] { return Table[T]{log, kind} }

// Find returns one; the zero value if there is none.
func (t Table[T]) Find(name string) (T, bool) { return t.Of(t.log.Setting(t.kind, name)) }

// Has reports whether there is one, without reading it.
func (t Table[T]) Has(name string) bool { return len(t.log.Setting(t.kind, name).Value) > 0 }

// All returns them in the order of their names.
func (t Table[T]) All() []T {
	all := []T{}
	for _, s := range t.log.Settings(t.kind) {
		if value, ok := t.Of(s); ok {
			all = append(all, value)
		}
	}
	return all
}

// Names returns those in order, without reading the settings.
func (t Table[T]) Names() (names []string) {
	for _, s := range t.log.Settings(t.kind) {
		names = append(names, s.Name)
	}
	return names
}

// Of returns the value of a setting, if it is of this kind and has one.
func (t Table[T]) Of(s replog.Setting) (value T, ok bool) {
	ok = s.Kind == t.kind && json.Unmarshal(s.Value, &value) == nil
	return value, ok
}

func (t Table[T]) check(s replog.Setting, validate func(T) error) error {
	if s.Kind != t.kind {
		return nil
	}
	var value T
	err := json.Unmarshal(s.Value, &value)
	if err == nil {
		err = validate(value)
	}
	if err != nil {
		return fmt.Errorf("%s %.70q: %w", t.kind, s.Name, err)
	}
	return nil
}

// Put writes one in the place of what was there. An error leaves open whether it was written.
func (t Table[T]) Put(ctx context.Context, name string, value T) error {
	text, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("encoding %s %q: %w", t.kind, name, err)
	}
	return t.log.Put(ctx, replog.Setting{Kind: t.kind, Name: name, Value: text})
}

// Remove takes one away, if it is there.
func (t Table[T]) Remove(ctx context.Context, name string) error {
	return t.log.Put(ctx, replog.Setting{Kind: t.kind, Name: name})
}
