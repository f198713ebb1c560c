package faultpoint

import (
	"bytes"
	"io/fs"
)

// A Directory is a daemon's own.
type Directory interface {
	fs.FS
	Remove(name string) error
}

// Hold stops this process, all of it, as SIGSTOP does, if the file names the point, and takes the file away.
func Hold(dir Directory, point string) {
	wanted, err := fs.ReadFile(dir, "hold")
	if err == nil && string(bytes.TrimSpace(wanted)) == point && dir.Remove("hold") == nil {
		stop()
	}
}
