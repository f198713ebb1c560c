package target_test

import (
	"flag"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

var builtKinds = flag.String("kinds.program", "", "a static build of programs in e2e/testdata/kinds, for machines without a C compiler")

// TestRings migrates io_uring programs of e2e/testdata/kinds. It needs no lab, so e2e/vm runs it on older kernels.
func TestRings(t *testing.T) {
	program := *builtKinds
	if program == "" {
		testenv.Long(t)
		const sources = "../../e2e/testdata/kinds/"
		program = filepath.Join(t.TempDir(), "kinds")
		if out, err := exec.Command(testenv.Tool(t, "cc"), "-pthread", "-o", program, sources+"main.c", sources+"rings.c").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	host := newSource(t)
	// A tree has one timeout to stop and one for its requests, so the trees are small enough for an emulated CPU.
	for name, kinds := range map[string]string{
		"polls":      "uring_veteran uring_blocked uring_multishot",
		"queues":     "uring_unsubmitted uring_overflow uring_no_array",
		"registered": "uring_registered uring_watched",
		"sqpoll":     "uring_sqpoll uring_sqpoll_poll",
		"workers":    "uring_workers",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			w := &workload{t: t, question: filepath.Join(dir, "question")}
			log := filepath.Join(dir, "log")
			w.pid = startProgramIn(t, dir, log, program, append([]string{w.question}, strings.Fields(kinds)...)...)
			await(t, func() bool { return read(t, log) != "" })
			move(t, host, w.pid, migrate.Options{Verify: true}.WithDefaults())
			w.ask()
		})
	}
}
