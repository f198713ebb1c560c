package target_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

var (
	seeds     = flag.Int("seeds", 24, "of how many trees TestAnything makes")
	firstSeed = flag.Int("seed", 1, "the first of them")
)

// TestAnything moves trees of processes that chance has made, of everything that can move, and compares what each process says of itself
// before and after.
func TestAnything(t *testing.T) { moveAnything(t, testenv.Size(4, *seeds), "still") }

// TestAnythingChanges has the trees change every kind of state between pre-staging and the freeze, and reuse descriptor numbers and thread IDs.
func TestAnythingChanges(t *testing.T) { moveAnything(t, testenv.Size(2, *seeds), "changing") }

func moveAnything(t *testing.T, trees int, mode string) {
	t.Helper()
	python := needPython(t)
	host := newSource(t)
	program, err := filepath.Abs("testdata/anything.py")
	if err != nil {
		t.Fatal(err)
	}
	for seed := *firstSeed; seed < *firstSeed+trees; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			dir := t.TempDir()
			root := startProgram(t, filepath.Join(dir, "log"), python, program, dir, fmt.Sprint(seed), mode)
			var all []int
			await(t, func() bool {
				all = treeOf(t, root)
				return len(all) > 0 && !slices.ContainsFunc(all, func(pid int) bool { return !exists(fmt.Sprintf("%s/ready-%d", dir, pid)) })
			})
			t.Cleanup(func() { // unless they have moved
				for _, pid := range all[1:] {
					if line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); err == nil && strings.Contains(string(line), dir) {
						_ = syscall.Kill(pid, syscall.SIGKILL)
					}
				}
			})
			before := describe(t, dir, 0, all)
			options := migrate.Options{Verify: true, PIDs: []migrate.PIDs{migrate.PIDsHost, migrate.PIDsPrivate}[seed%2]}.WithDefaults()
			options.Verify = mode == "still" || testenv.AlwaysVerify() || seed%4 < 2 // without it, the restore overlaps the last pages
			d := startDestination(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWIPC)
			d.reserve(inventoryOf(t, host, root, options), options)
			question := 1
			if mode == "changing" {
				defer func() { beforeFreeze = nil }()
				beforeFreeze = func() {
					if slices.Equal(describe(t, dir, 1, all), before) {
						t.Error("the tree has not changed")
					}
					before, question = describe(t, dir, 2, all), 3 // now that all have changed what they share
				}
			}
			d.take(host, root, options, func() {})
			if diff := cmp.Diff(before, describe(t, dir, question, all)); diff != "" {
				t.Errorf("after the move (-before +after):\n%s", diff)
			}
		})
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// treeOf lists a process and all below it that have not ended.
func treeOf(t *testing.T, pid int) []int {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil || strings.Contains(string(status), ") Z ") {
		return nil
	}
	all := []int{pid}
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid)) // they have been born by the first thread
	for child := range strings.FieldsSeq(string(children)) {
		n, err := strconv.Atoi(child)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, treeOf(t, n)...)
	}
	return all
}

// inode is what the kernel numbers anew where it is made anew.
var inode = regexp.MustCompile(`(pipe|socket):\[\d+\]`)

// describe asks processes what they are, question n. What is one thing has one number in all of it.
func describe(t *testing.T, dir string, n int, pids []int) []string {
	t.Helper()
	if err := os.WriteFile(fmt.Sprintf("%s/question-%d", dir, n), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	numbers := make(map[string]string)
	var all []string
	for _, pid := range pids {
		answer := fmt.Sprintf("%s/answer-%d-%d", dir, n, pid)
		await(t, func() bool { return exists(answer) })
		said, err := os.ReadFile(answer)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.HasPrefix(string(said), "{") {
			t.Fatalf("process %d says: %s", pid, said)
		}
		text := inode.ReplaceAllStringFunc(string(said), func(is string) string {
			if numbers[is] == "" {
				numbers[is] = fmt.Sprintf("%s %d", strings.Split(is, ":")[0], len(numbers))
			}
			return numbers[is]
		})
		all = append(all, strings.Split(text, "\n")...)
	}
	return all
}
