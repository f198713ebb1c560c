package stale

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// A release's record still identifies the files that it was made of.
func TestReleasedRecords(t *testing.T) {
	compat.Gate{
		Files: "carried/files.txt",
		Since: compat.Third,
		Check: func(t testing.TB, r compat.Release, name string) {
			index := In(r.TempDir(t, "carried")).Index()
			for line := range strings.Lines(string(r.File(t, name))) {
				var file string
				var info fsmeta.Info
				if _, err := fmt.Sscanf(line, "%s %x %d %d %d %d %d", &file, &info.Mode, &info.Inode, &info.Size, &info.BTime, &info.MTime, &info.CTime); err != nil {
					t.Fatal(err)
				}
				if !index.Matches(file, &info) {
					t.Errorf("%s is not a stale copy (error: %v)", file, index.Err())
				}
				if info.CTime++; !index.outdated(file, &info) {
					t.Errorf("%s is not outdated after a change of its metadata", file)
				}
			}
		},
		Breaks: []compat.Break{{Files: "carried/stale-v1/*", Old: "app\x00", New: "app\x00\x01", Want: "not a stale copy"}},
	}.Run(t)
}

func TestReleasedLedger(t *testing.T) {
	compat.Gate{
		Files: "carried/carried-*/*",
		Since: compat.Third,
		Check: func(t testing.TB, r compat.Release, name string) {
			// The recorded process is gone, so this one takes over its entry.
			ledger := LedgerIn(r.TempDir(t, "carried"))
			own, err := ledger.Path(os.Getpid())
			if err == nil {
				err = os.Rename(filepath.Join(string(ledger), path.Base(name)), own)
			}
			if err != nil {
				t.Fatal(err)
			}
			want := strings.Fields(string(r.File(t, "carried/files.txt")))[:1]
			if got, err := ledger.Recall(os.Getpid()); err != nil || !slices.Equal(got, want) {
				t.Errorf("the ledger has %q, want %q (error: %v)", got, want, err)
			}
		},
		Breaks: []compat.Break{{Old: "app", New: "app\n", Want: "the ledger has"}},
	}.Run(t)
}
