package workload

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate/source"
)

func TestStaleVolumeWrittenDuringStart(t *testing.T) {
	a, dir := &arrival{managers: &Managers{host: &sandbox.Host{Dir: t.TempDir()}}}, t.TempDir()
	err := os.WriteFile(filepath.Join(dir, "old"), nil, 0o600)
	err = errors.Join(err, source.RecordStale(a.managers.volumeRecords(), dir, time.Now().Add(time.Hour)), a.noteStale("data", dir), a.recheckStale())
	if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "new"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if err := a.recheckStale(); err == nil || !strings.Contains(err.Error(), "new was created or modified") {
		t.Errorf("got %v, want a refusal that names the new file", err)
	}
}
