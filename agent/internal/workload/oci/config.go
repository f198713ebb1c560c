package oci

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	specs "github.com/opencontainers/runtime-spec/specs-go"
)

// ReadConfig reads a bundle's config.json. Process, Root, Linux and Hooks are not nil in the result.
func ReadConfig(bundle string) (*specs.Spec, error) {
	var c specs.Spec
	err := readJSON(filepath.Join(bundle, "config.json"), &c)
	c.Process, c.Root = cmp.Or(c.Process, new(specs.Process)), cmp.Or(c.Root, new(specs.Root))
	c.Linux, c.Hooks = cmp.Or(c.Linux, new(specs.Linux)), cmp.Or(c.Hooks, new(specs.Hooks))
	return &c, err
}

// IsBind reports a bind mount.
func IsBind(m specs.Mount) bool {
	return m.Type == "bind" || slices.Contains(m.Options, "bind") || slices.Contains(m.Options, "rbind")
}

func readJSON(path string, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(data, into); err != nil {
		return fmt.Errorf("decoding %s: %w", path, err)
	}
	return nil
}

// An Object is a JSON object whose unknown fields and large numbers survive a change.
type Object map[string]json.RawMessage

// Set sets a field.
func (o Object) Set(key string, value any) { o[key], _ = json.Marshal(value) }

// Field returns the zero value for a field that is missing or has another type.
func Field[T any](o Object, key string) (value T) {
	_ = json.Unmarshal(o[key], &value)
	return value
}

// HasHooks reports whether there is any hook.
func HasHooks(h *specs.Hooks) bool {
	//nolint:staticcheck // Prestart is deprecated, but still runs
	return len(slices.Concat(h.Prestart, h.CreateRuntime, h.CreateContainer, h.StartContainer, h.Poststart, h.Poststop)) > 0
}
