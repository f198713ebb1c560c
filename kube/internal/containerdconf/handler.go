// Package containerdconf adds the runtime handler for replacement pods to containerd's configuration file. Its functions are pure.
package containerdconf

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"github.com/pagurus-project/pagurus/internal/podop"
)

const (
	begin = "# BEGIN Pagurus: pods that have migrated to this node need this runtime.\n"
	end   = "# END Pagurus\n"
	shim  = "io.containerd.runc.v2"
)

type table = map[string]any

// lookup returns nil for a table that does not exist.
func lookup(t table, path ...string) table {
	for _, key := range path {
		t, _ = t[key].(table)
	}
	return t
}

// criPath returns where a configuration has its runtimes.
func criPath(config table) ([]string, error) {
	switch version, _ := config["version"].(int64); {
	case version == 2:
		return []string{"plugins", "io.containerd.grpc.v1.cri", "containerd"}, nil
	case version > 2:
		return []string{"plugins", "io.containerd.cri.v1.runtime", "containerd"}, nil
	}
	return nil, errors.New("it has the obsolete version 1; convert it to version 2 or later")
}

// runtimesOf returns the default runtime of a configuration and the handler, which may be nil.
func runtimesOf(text string) (name string, standard, handler table, err error) {
	var config table
	if _, err := toml.Decode(text, &config); err != nil {
		return "", nil, nil, err
	}
	path, err := criPath(config)
	cri := lookup(config, path...)
	name, _ = cri["default_runtime_name"].(string)
	name = cmp.Or(name, "runc")
	return name, lookup(cri, "runtimes", name), lookup(cri, "runtimes", podop.Handler), err
}

// prune removes empty values. Not every release of containerd accepts all keys that it prints.
func prune(t table) table {
	kept := make(table)
	for key, value := range t {
		if inner, ok := value.(table); ok {
			value = prune(inner)
		}
		if v := reflect.ValueOf(value); !v.IsZero() && (v.Kind() != reflect.Map && v.Kind() != reflect.Slice || v.Len() > 0) {
			kept[key] = value
		}
	}
	return kept
}

// Add returns a configuration file with a handler that is like the default runtime, but calls the wrapper. effective is
// the output of "containerd config dump", which includes imported files. A handler that an administrator has written is kept.
func Add(file, effective, wrapper string) (string, error) {
	name, standard, handler, err := runtimesOf(effective)
	before, rest, ours := strings.Cut(file, begin)
	_, after, closed := strings.Cut(rest, end)
	binary, _ := lookup(standard, "options")["BinaryName"].(string)
	switch {
	case err != nil || handler != nil && !ours:
		return file, err
	case ours && !closed:
		return file, fmt.Errorf("the line %q is missing", strings.TrimSpace(end))
	case standard["runtime_type"] != shim || filepath.Base(cmp.Or(binary, "runc")) != "runc":
		return file, fmt.Errorf("the default runtime %s is not runc", name)
	}
	var config table
	if file = before + after; !strings.HasSuffix("\n"+file, "\n") {
		file += "\n"
	}
	if _, err := toml.Decode(file, &config); err != nil {
		return "", err
	}
	if len(prune(config)) == 0 {
		file, config = "version = 2\n"+file, table{"version": int64(2)}
	}
	path, err := criPath(config)
	if err != nil {
		return "", err
	}
	handler = prune(standard)
	annotations, _ := handler["pod_annotations"].([]any)
	options := prune(lookup(handler, "options"))
	handler["pod_annotations"], handler["options"], options["BinaryName"] = append(slices.Clip(annotations), "pagurus/*"), options, wrapper

	block, path := bytes.NewBufferString(begin), append(path, "runtimes")
	if lookup(lookup(config, path...), name) == nil { // any runtime in the file replaces the built-in one
		err = write(block, append(slices.Clip(path), name), prune(standard))
	}
	err = errors.Join(err, write(block, append(path, podop.Handler), handler))
	return file + block.String() + end, err
}

// write prints a table without the headers of its parents, which the file may have already.
func write(w io.Writer, path toml.Key, t table) error {
	values := maps.Clone(t)
	maps.DeleteFunc(values, func(key string, _ any) bool { return lookup(t, key) != nil })
	fmt.Fprintf(w, "[%s]\n", path)
	err := toml.NewEncoder(w).Encode(values)
	for _, key := range slices.Sorted(maps.Keys(t)) {
		if inner := lookup(t, key); inner != nil {
			err = errors.Join(err, write(w, append(slices.Clip(path), key), inner))
		}
	}
	return err
}

// Verify compares the effective configurations before and after [Add].
func Verify(before, after string) error {
	_, was, _, err1 := runtimesOf(before)
	_, is, handler, err2 := runtimesOf(after)
	switch err := errors.Join(err1, err2); {
	case err != nil:
		return err
	case handler == nil:
		return errors.New("an imported file overrides its runtimes; add the runtime there")
	case !reflect.DeepEqual(prune(was), prune(is)):
		return errors.New("adding a runtime would change the default one")
	}
	return nil
}
