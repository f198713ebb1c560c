package replog

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	raftlogv1 "github.com/pagurus-project/pagurus/proto/raftlog/v1"
)

// A Setting is something that operators have said. The log does not read its value, which nobody may write to.
type Setting struct {
	Kind, Name string
	Value      []byte // empty: there is none
}

// settings are by kind and name.
type settings map[string]map[string]Setting

// put reports whether anything has changed.
func (all settings) put(s Setting) bool {
	if all[s.Kind] == nil {
		all[s.Kind] = map[string]Setting{}
	}
	kind := all[s.Kind]
	before := kind[s.Name]
	if kind[s.Name] = s; len(s.Value) == 0 {
		delete(kind, s.Name)
	}
	return !slices.Equal(before.Value, s.Value)
}

func (all settings) of(kind string) []Setting {
	return slices.SortedFunc(maps.Values(all[kind]), func(a, b Setting) int { return cmp.Compare(a.Name, b.Name) })
}

func (all settings) sorted() (list []Setting) {
	for _, kind := range slices.Sorted(maps.Keys(all)) {
		list = append(list, all.of(kind)...)
	}
	return list
}

func settingToProto(s Setting) *raftlogv1.Setting {
	return &raftlogv1.Setting{Kind: s.Kind, Name: s.Name, Value: s.Value}
}

func settingFromProto(m *raftlogv1.Setting) Setting {
	return Setting{Kind: m.GetKind(), Name: m.GetName(), Value: m.GetValue()}
}

// maxValueBytes is well below the 4 MiB beyond which a snapshot could be written and not read (package protodelim).
const maxValueBytes = 3 << 20

func encodeSetting(s Setting) ([]byte, error) {
	if len(s.Value) > maxValueBytes {
		return nil, fmt.Errorf("%s %q is too large: %d bytes (maximum %d)", s.Kind, s.Name, len(s.Value), maxValueBytes)
	}
	data, err := proto.Marshal(&raftlogv1.Entry{Event: &raftlogv1.Entry_Setting{Setting: settingToProto(s)}})
	if err != nil {
		return nil, fmt.Errorf("encoding %s %q: %w", s.Kind, s.Name, err)
	}
	return data, nil
}

// Put writes a setting in the place of the one of that kind and name. Its errors are those of Apply.
func (l *Log) Put(ctx context.Context, s Setting) error {
	data, err := encodeSetting(s)
	if err == nil {
		_, err = l.write(ctx, data)
	}
	return err
}

// Setting returns one as this server has applied it.
func (l *Log) Setting(kind, name string) Setting {
	l.fsm.mu.RLock()
	defer l.fsm.mu.RUnlock()
	return l.fsm.settings[kind][name]
}

// Settings returns those of a kind, by name.
func (l *Log) Settings(kind string) []Setting {
	l.fsm.mu.RLock()
	defer l.fsm.mu.RUnlock()
	return l.fsm.settings.of(kind)
}
