package target

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/migrate/internal/replace"
	"github.com/pagurus-project/pagurus/migrate/internal/stale"
)

// The old content of a replaced directory is deleted after the process runs. A
// record with this suffix lets the next agent finish that after a crash.
const swapsSuffix = ".swaps"

// purgeWait is how long the result of a migration waits for the deletion.
const purgeWait = 2 * time.Second

func (s *Shell) swapsPath() string { return filepath.Join(s.host.kept, s.plan.Migration+swapsSuffix) }

func (s *Shell) recordSwaps() error {
	if s.host.kept == "" || len(s.plan.Staging.Swaps) == 0 {
		return nil
	}
	data, err := json.Marshal(s.plan.Staging.Swaps)
	if err != nil {
		return err
	}
	return atomicfile.Write(s.swapsPath(), data, 0o600)
}

// releaseStorage ends the handling of local data, after a commit or an abort. It may be repeated.
func (s *Shell) releaseStorage() error {
	s.stage.Release()
	s.storage = storage{}
	swaps, record := s.plan.Staging.Swaps, s.swapsPath()
	if s.plan.Committed {
		for _, swap := range swaps {
			stale.In(s.host.kept).Forget(string(swap.Path))
		}
		for _, path := range s.plan.Staging.Replace {
			stale.In(s.host.kept).Forget(string(path))
		}
	}
	if len(swaps) == 0 {
		return nil
	}
	done := make(chan error, 1)
	s.host.background.Go(func() { done <- s.host.purge(swaps, record) })
	select {
	case err := <-done:
		return err
	case <-time.After(purgeWait):
		return nil
	}
}

func (h *Host) purge(swaps []replace.Swap, record string) (err error) {
	for _, swap := range swaps {
		err = errors.Join(err, swap.Purge())
	}
	if err == nil && h.kept != "" {
		_ = os.Remove(record) // or the next agent does
	}
	return err
}

// resumePurges finishes the deletions of earlier agents. What fails is left for the next one.
func (h *Host) resumePurges() {
	records, _ := filepath.Glob(filepath.Join(h.kept, "*"+swapsSuffix))
	for _, record := range records {
		var swaps []replace.Swap
		if data, err := os.ReadFile(record); err == nil && json.Unmarshal(data, &swaps) == nil {
			_ = h.purge(swaps, record)
		}
	}
}
