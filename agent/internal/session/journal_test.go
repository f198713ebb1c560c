package session

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/agent/internal/journal"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestJournalOfBefore: what an agent of version 1 has written is read as it was
// meant by every agent that comes after it. The files in testdata are not to be
// changed; what a new version adds goes into others.
func TestJournalOfBefore(t *testing.T) {
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata/journal")); err != nil {
		t.Fatal(err)
	}
	j, unlock, err := journal.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".json" {
			return err
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(path, bytes.ReplaceAll(content, []byte("BOOT"), []byte(j.Boot)), 0o600)
	})
	if err != nil {
		t.Fatal(err)
	}
	want := []entry{{
		Version: 1, Boot: j.Boot, Migration: "06h1j8bmx8acanrd", Epoch: 3, Side: migrate.SideSource, PIDs: []int{10021}, Peer: "host-b",
		Phase: phasePromised, Plan: json.RawMessage(`{"migration":"06h1j8bmx8acanrd","epoch":3}`),
		Measured: migrate.Measured{
			Rounds:   []migrate.Round{{N: 0, Pages: 7, Bytes: 28672, WireBytes: 9000, MS: 1.5}},
			PhasesMS: map[string]float64{migrate.PhaseDump: 7.5}, DowntimeMS: 21.5, Bytes: 28672, WireBytes: 9000,
		},
	}, {
		Version: 1, Boot: j.Boot, Migration: "06h1j8bzjctxn9k2", Epoch: 4, Side: migrate.SideTarget, PIDs: []int{10048}, Peer: "host-a",
		Phase: phaseOver, PreparedAt: 123456789, Outcome: migrate.OutcomeReleased, Reason: "the agent on the destination was lost",
		Blockers:  []migrate.Finding{{Code: migrate.CodePIDTaken, Detail: "what", Hint: "how"}},
		Rehearsed: true, Lost: "two locks", DowntimeMS: 23.5, PhasesMS: map[string]float64{migrate.PhaseResume: 0.5}, Acknowledged: true,
	}}
	entries, err := readEntries(j)
	slices.SortFunc(entries, func(a, b entry) int { return cmp.Compare(a.Migration, b.Migration) })
	if diff := gocmp.Diff(want, entries); err != nil || diff != "" {
		t.Errorf("entries: %v\n%s", err, diff)
	}
	plans, err := j.Plans(journal.Inspections)
	if diff := gocmp.Diff(map[string]json.RawMessage{"06h1j8cb3xc1sabe": json.RawMessage(`{"migration":"06h1j8cb3xc1sabe","epoch":0}`)}, plans); err != nil || diff != "" {
		t.Errorf("inspections: %v\n%s", err, diff)
	}
}

func TestJournal(t *testing.T) {
	dir := t.TempDir()
	j, unlock, err := journal.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	if _, _, err := journal.Open(dir); err == nil || !strings.Contains(err.Error(), "another agent is using the journal in "+dir) {
		t.Errorf("a second agent gets %v", err)
	}
	write := func(name, content string) string {
		t.Helper()
		path := filepath.Join(dir, "migrations", name)
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	mine := entry{Migration: "m1", Epoch: 3, Side: migrate.SideSource, PIDs: []int{7}, Phase: phaseRunning, Plan: json.RawMessage(`{"a":1}`)}
	if err := mine.write(j); err != nil {
		t.Fatal(err)
	}
	write("m2-source.json.new", `{"half`)
	write("m3-target.json", `{"version":1,"boot":"another","migration":"m3","side":"target","phase":"prepared"}`)
	entries, err := readEntries(j)
	if err != nil || len(entries) != 1 || entries[0].Migration != "m1" || string(entries[0].Plan) != `{"a":1}` || entries[0].Phase != phaseRunning {
		t.Errorf("read %+v, %v", entries, err)
	}
	if err := j.Remove(mine.file()); err != nil {
		t.Error(err)
	}
	if left, err := os.ReadDir(filepath.Join(dir, "migrations")); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
	// Behind what cannot be read there may be a frozen process.
	for _, bad := range []string{
		`{`,
		`{"version":2,"boot":"` + j.Boot + `","migration":"m4","side":"source","phase":"promised"}`,
		`{"version":1,"boot":"` + j.Boot + `","migration":"m5","side":"source","phase":"promised"}`,
		`{"version":1,"boot":"` + j.Boot + `","migration":"m4","side":"source","phase":"prepared"}`,
		`{"version":1,"boot":"` + j.Boot + `","migration":"../m4","side":"source","phase":"promised"}`,
	} {
		path := write("m4-source.json", bad)
		if entries, err := readEntries(j); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("%s is read as %+v, %v", bad, entries, err)
		}
	}
}
