package migrate

import (
	"fmt"
	"path"
)

// A DataClass says what a migration does about a [DataPlace].
type DataClass string

// The classes of data.
const (
	DataCarried   DataClass = "carried"   // it belongs to the workload, and is copied
	DataShared    DataClass = "shared"    // both hosts see the same storage
	DataEqual     DataClass = "equal"     // both hosts have the same content, and must still have it at the freeze
	DataStays     DataClass = "stays"     // it is the host's own, or is declared so
	DataUndecided DataClass = "undecided" // it blocks the migration, or no destination has been compared yet
)

// A DataPlace is a directory or file that a container or unit can write or has mounted.
type DataPlace struct {
	Path   string    `json:"path"`
	Class  DataClass `json:"class"`
	Reason string    `json:"reason"`
	// Measured says that Files and Bytes are known. Places that stay or are shared are not searched.
	Measured bool   `json:"measured"`
	Files    uint64 `json:"files"`
	Bytes    uint64 `json:"bytes"`
}

// SetAsideFlag is the flag of [Options.SetAside].
const SetAsideFlag = "--set-aside"

// LeaveDirectoryFlag returns the flag that declares that a path stays, quoted for a shell.
func LeaveDirectoryFlag(dir string) string { return "--leave-directory " + ShellQuote(dir) }

const maxLeft = 100

func validateLeft(dirs []string) error {
	if len(dirs) > maxLeft {
		return fmt.Errorf("cannot leave %d directories: the maximum is %d", len(dirs), maxLeft)
	}
	for _, dir := range dirs {
		if !path.IsAbs(dir) || path.Clean(dir) != dir {
			return fmt.Errorf("cannot leave directory %q: must be a normalized absolute path", dir)
		}
	}
	return nil
}
