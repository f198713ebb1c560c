package target_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// Threads that were finished during pre-copy arrive with what they changed afterwards.
func TestFinishedThreadsChange(t *testing.T) {
	for _, change := range []string{"nothing", "each", "credentials", "seccomp"} {
		t.Run(change, func(t *testing.T) {
			s := startStepper(t, "threads.py", change)
			s.moveChanging(migrate.Options{}.WithDefaults(), func(d *destination) {
				if testenv.NoFastPath() {
					return
				}
				names := fmt.Sprintf("/proc/%d/task/*/comm", d.arrived(s.pid))
				await(t, func() bool { return countNames(t, names, "worker") > 0 })
			})
		})
	}
}

func countNames(t *testing.T, pattern, prefix string) (n int) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range paths {
		if name, err := os.ReadFile(path); err == nil && strings.HasPrefix(string(name), prefix) {
			n++
		}
	}
	return n
}
