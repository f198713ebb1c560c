package atomicfile

import "os"

// PartialSuffix ends the name of a file that [WriteUnsynced] has not finished.
const PartialSuffix = ".new"

// WriteUnsynced creates or replaces a file without waiting for the disk, so it may
// be called while a process is frozen. It survives a crash of the caller but not of
// the machine. Calls for the same path must not overlap.
func WriteUnsynced(path string, content []byte, mode os.FileMode) error {
	partial := path + PartialSuffix
	err := os.WriteFile(partial, content, mode)
	if err == nil {
		err = os.Rename(partial, path)
	}
	if err != nil {
		_ = os.Remove(partial) // may not exist
	}
	return err
}
