package e2e

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

var (
	onlyKind = flag.String("kind", "", "of the small programs, move only that of this name")
	update   = flag.Bool("update", false, "write the table of the small programs")
)

// TestSmallPrograms moves those of testdata/kinds, which have one kind of kernel state each and check it after each move: those
// of one file as one tree.
func TestSmallPrograms(t *testing.T) {
	const table = "testdata/kinds/README.md"
	program, _ := compileKinds(t)
	want, err := exec.Command(program).Output()
	if err == nil && *update {
		err = os.WriteFile(table, want, 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
	if have, err := os.ReadFile(table); err != nil || string(have) != string(want) {
		t.Errorf("%s is not what -update would write: %v\n%s", table, err, cmp.Diff(string(have), string(want)))
	}
	moveSmallPrograms(t, false)
}

// TestSmallProgramsPostCopy restores and thaws the same programs while their pages are missing.
func TestSmallProgramsPostCopy(t *testing.T) {
	testenv.Long(t)
	moveSmallPrograms(t, false, "--mode", "post-copy")
}

// TestSmallProgramsCarried runs the same programs in a local directory that migrates with them.
func TestSmallProgramsCarried(t *testing.T) {
	testenv.Long(t)
	moveSmallPrograms(t, true)
}

func moveSmallPrograms(t *testing.T, carried bool, flags ...string) {
	const dir = "testdata/kinds/"
	program, sources := compileKinds(t)
	trees := slices.DeleteFunc(sources, func(path string) bool { return path == dir+"main.c" || path == dir+"refused.c" })
	if *onlyKind != "" {
		trees = []string{*onlyKind}
	}
	for _, tree := range trees {
		t.Run(filepath.Base(tree), func(t *testing.T) {
			ctx := limit(t, 10*time.Minute)
			if name := filepath.Base(tree); name == "options.c" || strings.HasPrefix(name, "ping") {
				testenv.Long(t) // two thousand sockets
				letPing(t, "host-a")
				letPing(t, "host-b")
			}
			command, flags := []string{program, "$ASK", filepath.Base(tree)}, flags
			if carried {
				local := localDirectory(ctx, t, filepath.Base(tree))
				command, flags = append([]string{"env", "-C", local}, command...), []string{"--carry-directory", local}
			}
			if carried && filepath.Base(tree) == "leases.c" {
				command[len(command)-1] = "write_lease" // each lease is a blocker
				p := start(ctx, t, "host-a", command...)
				refused(ctx, t, p, "host-b", migrate.CodeDescriptor, flags...)
				content(ctx, t, p)
				return
			}
			p := start(ctx, t, "host-a", command...)
			tour(ctx, t, p, func() { content(ctx, t, p) }, flags...)
		})
	}
}

func compileKinds(t *testing.T) (program string, sources []string) {
	t.Helper()
	need(t, "cc")
	sources, _ = filepath.Glob("testdata/kinds/*.c") // the pattern is well-formed
	program = filepath.Join(bed.Bin, "kinds")
	if _, err := os.Stat(program); err == nil {
		return program, sources
	}
	if out, err := exec.Command("cc", append([]string{"-Wall", "-pthread", "-o", program}, sources...)...).CombinedOutput(); err != nil {
		t.Fatalf("compiling: %v\n%s", err, out)
	}
	return program, sources
}
