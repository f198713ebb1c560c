package scheduler

import (
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

func TestWhatPostponesTheStallTimeout(t *testing.T) {
	for name, tt := range map[string]struct {
		progress migrate.Progress
		want     bool
	}{
		"pages":               {migrate.Progress{RoundSent: 1}, true},
		"files found":         {migrate.Progress{Files: 1}, true},
		"file content hashed": {migrate.Progress{FileBytes: 1}, true},
		"file content reused": {migrate.Progress{FileBytesDone: 1}, true},
		"file metadata sent":  {migrate.Progress{WireBytes: 1}, true},
		"a new estimate":      {migrate.Progress{EstimateMS: 1, DirtyRateBytes: 1}, false},
	} {
		if got := stageOf(migrate.Attempt{Progress: &tt.progress}) != stageOf(migrate.Attempt{Progress: &migrate.Progress{}}); got != tt.want {
			t.Errorf("%s: counts as progress: %t, want %t", name, got, tt.want)
		}
	}
}
