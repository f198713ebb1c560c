//go:build !unix

package atomicfile

import "os"

// Write creates or replaces a file. This platform has no durable atomic rename.
func Write(path string, content []byte, mode os.FileMode) error {
	return WriteUnsynced(path, content, mode)
}
