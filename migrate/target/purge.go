package target

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/replace"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
)

// The old content of a replaced directory is deleted after the process runs. A
// record with this suffix lets the next agent finish that after a crash.
const swapsSuffix = ".swaps"

// purgeWait is how long the result of a migration waits for the deletion.
const purgeWait = 2 * time.Second

func (set *fileSet) swapsPath() string {
	return filepath.Join(set.host.kept, set.plan.Migration+swapsSuffix)
}

func (set *fileSet) recordSwaps() error {
	if set.host.kept == "" || len(set.plan.Staging.Swaps) == 0 {
		return nil
	}
	data, err := json.Marshal(set.plan.Staging.Swaps)
	if err != nil {
		return err
	}
	return atomicfile.Write(set.swapsPath(), data, 0o600)
}

// releaseStorage ends the handling of local data, after a commit or an abort. It may be repeated.
// rescued reports old content that was in use when it was replaced, and left a failure to delete the rest.
func (set *fileSet) releaseStorage() (rescued, left error) {
	set.stage.Release()
	set.storage = storage{}
	set.host.claims.release(set.plan.Migration)
	swaps, record := set.plan.Staging.Swaps, set.swapsPath()
	if set.plan.Committed && len(set.plan.Lost) == 0 { // or a stale copy may still be in place
		for _, swap := range swaps {
			stale.In(set.host.kept).Forget(string(swap.Path))
		}
		for _, path := range set.plan.Staging.Replace {
			stale.In(set.host.kept).Forget(string(path))
		}
	}
	if len(swaps) == 0 {
		return nil, nil
	}
	swaps, rescued = rescue(swaps)
	done := make(chan error, 1)
	set.host.background.Go(func() { done <- set.host.purge(swaps, record) })
	select {
	case left = <-done:
	case <-time.After(purgeWait):
	}
	return rescued, left
}

// rescue returns the swaps whose old content may be deleted, and why the others' may not.
func rescue(swaps []replace.Swap) (unused []replace.Swap, rescued error) {
	for _, swap := range swaps {
		if err := swap.Rescue(); err != nil {
			rescued = errors.Join(rescued, err)
		} else {
			unused = append(unused, swap)
		}
	}
	return unused, rescued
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
			unused, _ := rescue(swaps)
			_ = h.purge(unused, record)
		}
	}
}
