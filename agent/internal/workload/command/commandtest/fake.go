// Package commandtest replaces the programs of workload managers in tests.
package commandtest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
)

// Fake installs shell scripts by program name, on a host that systemd seems to manage. It returns their directory.
func Fake(t *testing.T, scripts map[string]string) string {
	t.Helper()
	dir, path, booted := t.TempDir(), command.SearchPath, sd.RunDir
	t.Cleanup(func() { command.SearchPath, sd.RunDir = path, booted })
	command.SearchPath, sd.RunDir = dir+":/usr/bin:/bin", dir
	for name, script := range scripts {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}
