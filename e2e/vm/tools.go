package vm

import (
	"context"
	"fmt"
	"maps"
	"os/exec"
	"path"
	"regexp"
	"slices"
)

// library matches a path in the output of ldd(1).
var library = regexp.MustCompile(`(/\S+) \(0x`)

// packTools copies programs of this machine to /bin, and their libraries to where the programs expect them.
func packTools(ctx context.Context, a *archive, names []string) error {
	libraries := make(map[string]bool)
	for _, name := range names {
		file, err := exec.LookPath(name)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrUnavailable, err)
		}
		a.copyFile(path.Join("bin", name), 0o755, file)
		needed, err := run(ctx, "", "ldd", file)
		if err != nil {
			return err
		}
		for _, found := range library.FindAllStringSubmatch(needed, -1) {
			libraries[found[1]] = true
		}
	}
	for _, file := range slices.Sorted(maps.Keys(libraries)) {
		a.copyFile(file[1:], 0o755, file)
	}
	return nil
}
