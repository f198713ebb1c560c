// Package settings compares the configuration of a container with that of its copy on another host. All of a
// manager's output is compared, including fields that this program does not know, except for a reviewed list.
// Any goroutine may call it.
package settings

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// A Set has settings by their path in a JSON document, such as HostConfig.Ulimits[nofile].Soft. It leaves out empty
// and zero values, which managers print in different ways, and is a stored format.
type Set map[string]string

// Version is the key of the manager's version.
const Version = "version"

// elementKeys are the fields that identify an element of a list, in which order does not matter.
var elementKeys = []string{"destination", "Destination", "Target", "Name", "path", "Path", "PathInContainer"}

var (
	ordered     = regexp.MustCompile(`(^|\.)(args|Args|Cmd|Entrypoint|Test|Dns|Shell)$`)
	environment = regexp.MustCompile(`(^|\.)[eE]nv$`)
	typed       = regexp.MustCompile(`\.(rlimits|namespaces)$`)
)

// Add adds a JSON document.
func (s Set) Add(prefix string, document []byte) error {
	if len(document) == 0 {
		return nil
	}
	var value any
	decoder := json.NewDecoder(bytes.NewReader(document))
	decoder.UseNumber()
	if err := decoder.Decode(&value); err != nil {
		return fmt.Errorf("decoding %s: %w", prefix, err)
	}
	s.add(prefix, value)
	return nil
}

func (s Set) add(key string, value any) {
	switch v := value.(type) {
	case nil:
	case map[string]any:
		for name, field := range v {
			s.add(strings.TrimPrefix(key+"."+name, "."), field)
		}
	case []any:
		if ordered.MatchString(key) && len(v) > 0 {
			s[key] = encode(v)
			return
		}
		for _, element := range v {
			s.addElement(key, element)
		}
	default:
		if text := fmt.Sprint(v); text != "" && text != "0" && text != "false" {
			s[key] = text
		}
	}
}

func (s Set) addElement(key string, element any) {
	if text, ok := element.(string); ok && environment.MatchString(key) {
		name, value, _ := strings.Cut(text, "=")
		s.AddSecret(key+"["+name+"]", []byte(value))
		return
	}
	object, isObject := element.(map[string]any)
	if !isObject {
		s[fmt.Sprintf("%s[%v]", key, element)] = present
		return
	}
	names := elementKeys
	if typed.MatchString(key) {
		names = []string{"type"}
	}
	for _, name := range names {
		if id, ok := object[name].(string); ok && id != "" {
			delete(object, name)
			s[key+"["+id+"]"] = present
			s.add(key+"["+id+"]", object)
			return
		}
	}
	fields := make(Set)
	fields.add("", object)
	s[key+"["+encode(fields)+"]"] = present
}

const (
	present      = "set"
	digestPrefix = "digest:"
)

// AddSecret adds a value that no message may show.
func (s Set) AddSecret(key string, value []byte) {
	s[key] = fmt.Sprintf("%s%.12x", digestPrefix, sha256.Sum256(value))
}

func encode(value any) string {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(value) // it was decoded from JSON
	return strings.TrimSpace(text.String())
}

// Replace rewrites keys and values, as for the ID of the container.
func (s Set) Replace(r *strings.Replacer) {
	for key, value := range maps.Clone(s) {
		delete(s, key)
		s[r.Replace(key)] = r.Replace(value)
	}
}

// Delete removes the settings whose keys match.
func (s Set) Delete(keys *regexp.Regexp) {
	maps.DeleteFunc(s, func(key, _ string) bool { return keys.MatchString(key) })
}

// Default removes a setting that has one of the values which mean the same as none.
func (s Set) Default(key string, values ...string) {
	if slices.Contains(values, s[key]) {
		delete(s, key)
	}
}

// Keys matches the settings that begin with one of some regular expressions, with all that they contain.
func Keys(patterns ...string) *regexp.Regexp {
	return regexp.MustCompile(`^(` + strings.Join(patterns, "|") + `)($|[.\[])`)
}

// Differences describes the settings that differ, in order. If the versions differ, it leaves out those that match defaults.
func Differences(source, destination Set, defaults *regexp.Regexp) (all []string) {
	upgraded := source[Version] != destination[Version]
	keys := slices.Concat(slices.Collect(maps.Keys(source)), slices.Collect(maps.Keys(destination)))
	slices.Sort(keys)
	missing := "" // an element that only one side has
	for _, key := range slices.Compact(keys) {
		ours, theirs := source[key], destination[key]
		switch {
		case ours == theirs, key == Version, upgraded && defaults != nil && defaults.MatchString(key):
		case missing != "" && strings.HasPrefix(key, missing):
		case strings.HasPrefix(ours, digestPrefix) && strings.HasPrefix(theirs, digestPrefix):
			all = append(all, key+" has another value on the destination")
		default:
			if ours == present || theirs == present {
				missing = key
			}
			all = append(all, fmt.Sprintf("%s is %s on the source and %s on the destination", key, show(ours), show(theirs)))
		}
	}
	return all
}

func show(value string) string {
	switch {
	case value == "":
		return "not set"
	case strings.HasPrefix(value, digestPrefix):
		return present
	}
	return fmt.Sprintf("%.200s", value)
}
