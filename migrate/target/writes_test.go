package target_test

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

var (
	builtWrites = flag.String("writes.program", "", "a static build of e2e/testdata/writes.c, for machines without a C compiler")
	writesSeed  = flag.Uint64("writes.seed", 1, "the seed of TestCarryEveryWrite")
)

// TestCarryEveryWrite migrates a program that modifies its directory in every way, and compares the two trees.
// Some ways have whole files compared, which would hide the loss of others, so each family also runs alone.
func TestCarryEveryWrite(t *testing.T) {
	program := *builtWrites
	if program == "" {
		program = filepath.Join(t.TempDir(), "writes")
		if out, err := exec.Command(testenv.Tool(t, "cc"), "-o", program, "../../e2e/testdata/writes.c").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	host := newSource(t)
	random := rand.New(rand.NewPCG(*writesSeed, 0))
	for _, kind := range testenv.FileSystems {
		for _, families := range []string{"call aio", "new old", "path", "link", "uring", "compat", "ioctl", "call aio new old path link uring compat ioctl"} {
			seed := fmt.Sprint(random.Int32())
			t.Run(kind+"/"+families, func(t *testing.T) {
				if kind != "tmpfs" || families != "uring" {
					testenv.Long(t)
				}
				top, log := testenv.FileSystem(t, kind), filepath.Join(t.TempDir(), "log")
				dir := top + "/own/data"
				if err := os.MkdirAll(dir, 0o755); err != nil {
					t.Fatal(err)
				}
				pid := startProgram(t, log, program, append([]string{dir, top, seed}, strings.Fields(families)...)...)
				awaitText(t, log, "ready\n")
				options := migrate.Options{CarryFiles: migrate.CarryMissing, CarryDirectories: []string{dir}}.WithDefaults()
				d := newDestination(t)
				d.owns(top + "/own")
				d.reserve(inventoryOf(t, host, pid, options), options)
				tell := func(command string) {
					if err := os.WriteFile(filepath.Join(top, command), nil, 0o600); err != nil {
						t.Fatal(err)
					}
				}
				tell("run")
				defer func() { beforeFreeze = nil }()
				beforeFreeze = func() { // its last writes follow the last pre-copy round
					tell("stop")
					await(t, func() bool { return strings.HasSuffix(read(t, log), "done\n") })
				}
				d.take(host, pid, options, func() {})
				if diff := cmp.Diff(treeWithContent(t, dir), treeWithContent(t, d.root(dir))); diff != "" {
					t.Errorf("-source +destination:\n%s", diff)
				}
			})
		}
	}
}

func treeWithContent(t *testing.T, dir string) []string {
	files := tree(t, dir)
	for i, file := range files {
		files[i] += fmt.Sprintf(" %.8x", sha256.Sum256([]byte(read(t, dir+strings.Fields(file)[0]))))
	}
	return files
}
