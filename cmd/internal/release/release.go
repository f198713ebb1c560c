// Package release knows which one a program is of. It keeps no state.
package release

import (
	"runtime/debug"
	"strings"
)

// name is set by "make package": the Go tool knows nothing of a tree without git.
var name string

// Version is that of the program's package, or else what the Go tool has noted in it.
func Version() string {
	if name != "" {
		return name
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" && len(s.Value) >= 12 && !strings.Contains(info.Main.Version, s.Value[:12]) {
			return info.Main.Version + " " + s.Value[:12]
		}
	}
	return info.Main.Version
}
