package target_test

import (
	"path/filepath"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestMoveDescriptors moves programs that have descriptors of one kind each, which they check after a rehearsal and after the
// move. TestKinds (e2e) moves them back and forth.
func TestMoveDescriptors(t *testing.T) {
	python := needPython(t)
	script, err := filepath.Abs("../../e2e/testdata/descriptors.py")
	if err != nil {
		t.Fatal(err)
	}
	for _, kind := range []string{"namespaces", "leases", "clock", "watches", "owners", "removed", "hungup", "tty", "epolls", "pipes", "threads"} {
		t.Run(kind, func(t *testing.T) {
			host := newSource(t)
			dir := t.TempDir()
			w := &workload{t: t, question: filepath.Join(dir, "question")}
			w.pid = startProgram(t, filepath.Join(dir, "log"), python, script, w.question, kind)
			await(t, func() bool { return read(t, filepath.Join(dir, "log")) != "" })
			for _, rehearse := range testenv.Size([]bool{false}, []bool{true, false}) {
				move(t, host, w.pid, migrate.Options{Verify: true, Rehearse: rehearse, AllowDegraded: true}.WithDefaults())
				w.ask()
			}
		})
	}
}
