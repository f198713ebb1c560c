package target

import (
	"context"
	"errors"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
)

// A Stage is a point that all containers of a group must reach before any goes on.
type Stage string

// The stages, in order.
const (
	StageFiles  Stage = "files"  // the shared volumes are complete
	StageQueues Stage = "queues" // all accepted and queued connections exist
	StageThaw   Stage = "thaw"   // no skeleton has been killed
)

// A Meet waits until the other containers of a group have reached a stage. It reports false if one of them can never run.
type Meet func(context.Context, Stage) (whole bool, err error)

// JoinGroup makes the skeleton wait for the other containers of its group. Call it after Reserve or Recover.
func (s *Shell) JoinGroup(meet Meet) { s.others = meet }

// meet does not wait once the tree has run.
func (s *Shell) meet(ctx context.Context, stage Stage) error {
	if s.others == nil || s.plan.Thawed {
		return nil
	}
	whole, err := s.others(ctx, stage)
	s.alone = s.alone || err == nil && !whole
	return err
}

// OwnFiles returns some of the entries in a directory of the host that are not part of an unchanged stale copy.
// dataDir is as for source.RecordStale.
func OwnFiles(dataDir, dir string, most int) (own []string, err error) {
	errEnough := errors.New("enough")
	index := stale.In(dataDir).Index()
	err = fsmeta.Walk(dir, func(e *fsmeta.Entry) error {
		if !e.IsDir() && !index.Matches(e.Path, &e.Info) {
			own = append(own, e.Path)
		}
		if len(own) >= most {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		err = nil
	}
	return own, errors.Join(err, index.Err())
}

// StaleFiles returns a function that reports whether a file is a copy that an earlier migration left on this host, and has not
// been written since. dataDir is as for [Host.Keep]. The function is for one goroutine.
func StaleFiles(dataDir string) func(path string) (bool, error) {
	index := stale.In(dataDir).Index()
	return func(path string) (bool, error) {
		outdated := !index.Empty() && index.Outdated(path)
		return outdated, index.Err()
	}
}
