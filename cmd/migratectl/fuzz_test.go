package main

import (
	"bytes"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/migrate/checkpoint"
)

// Whatever an agent reports of a checkpoint or a restore: nothing panics or hangs, nothing reaches the terminal as a command, and
// without a file there is no success.
func FuzzReport(f *testing.F) {
	for _, seed := range []string{
		`null`,
		`{"state":"DONE","settled":true,"pid":7,"command":"/bin/a b","total_ms":1e300,"warnings":[null]}`,
		`{"state":"REHEARSED","settled":true}`,
		`{"state":"REFUSED","settled":true,"blockers":[{"code":"\u001b","detail":"\u001b","hint":"\u001b"},null]}`,
		`{"state":"PRECOPY","progress":{"round":-1,"round_pages":1,"round_sent":18446744073709551615,"rate_bytes":1e300}}`,
		`{"state":"DONE","command":"\u001b","reason":"\u001b","warnings":[{"detail":"\u001b"}]}`,
		`{"id":"\u001b[2J"}`, `{"state":"\u009b2J"}`, `{"from":"\r"}`, `{"to":"\u0007"}`,
	} {
		f.Add([]byte(seed))
	}
	file, err := newPart(filepath.Join(f.TempDir(), "file"))
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(file.discard)
	f.Fuzz(func(t *testing.T, payload []byte) {
		var said, shown bytes.Buffer
		if checkpoint.NewTalk(&said).Say(checkpoint.WordReport, payload) != nil {
			return
		}
		synctest.Test(t, func(t *testing.T) { // which notices a hang
			k := &keeper{file: file, hangUp: func() error { return nil }, talk: checkpoint.NewTalk(struct {
				io.Reader
				io.Writer
			}{&said, io.Discard})}
			r, err := k.keep(checkpoint.Take{PID: 7}, &lines{to: &shown})
			if err == nil {
				err = outcome(r)
			}
			if exitCode(err, &shown) == exitDone {
				t.Error("it is kept, and no file was sent")
			}
		})
		if r, err := reportOf(payload); err == nil {
			(&bar{to: &shown}).show(r)
			summarizeCheckpoint(&shown, r, false)
			cmd := &cobra.Command{}
			cmd.SetErr(&shown)
			cmd.SetOut(&shown)
			exitCode((&settings{}).finishRestore(cmd, r), &shown)
			cmd.SetOut(io.Discard)
			exitCode((&settings{json: true}).finishRestore(cmd, r), &shown)
		}
		if text := strings.Replace(shown.String(), erase, "", 1); strings.ContainsFunc(text, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
			t.Errorf("it prints %q", text)
		}
	})
}
