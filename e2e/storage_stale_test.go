package e2e

import (
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// ledgerEntry returns the file that a hint says to delete in order to leave a remembered directory behind.
func ledgerEntry(t *testing.T, warnings []migrate.Finding) string {
	t.Helper()
	for _, w := range warnings {
		if rest, ok := strings.CutPrefix(w.Hint, "to leave it behind, delete "); ok {
			return strings.TrimSuffix(rest, " on the source")
		}
	}
	t.Fatalf("no directory is remembered: %v", warnings)
	return ""
}

// forget follows that hint.
func (d *localData) forget(p *testbed.Process, to string) {
	d.t.Helper()
	d.sh(p.Host, "rm "+ledgerEntry(d.t, moved(d.ctx, d.t, p, to, "--rehearse").Warnings))
}

func TestStorageStaleCopyIsNotSent(t *testing.T) {
	testenv.Long(t)
	d := newLocalData(t, "mkdir sub; echo old >sub/file")
	d.carry(d.sleeper("true"), "host-b")
	d.sh("host-b", "echo new >sub/file")
	d.sh("host-a", "chown -R 0:0 .; ln sub/file link; rm link") // these change no content
	other := d.sleeper("exec 3<$0/sub/file")
	d.fails(other, "host-b", migrate.StateRefused, "stale copy", "--carry-files=overwrite")
	d.fails(other, "host-c", migrate.StateRefused, "stale copy", "--carry-directory", d.dir+"/sub")
	r := d.fails(other, "host-b", migrate.StateRefused, "stale copy", "--carry-files=overwrite", "--carry-directory", d.dir)
	if got := d.sh("host-b", "cat sub/file"); got != "new" {
		t.Errorf("the destination has %q", got)
	}
	d.sh("host-a", strings.Split(r.Blockers[0].Hint, `"`)[1])
	d.carry(other, "host-c")
}
