package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/internal/testenv/manual"
	"github.com/pagurus-project/pagurus/lab"
)

// TestGettingStarted runs the tutorial's sh blocks in one shell. Its text blocks
// must appear in the output, in order, apart from PIDs and durations.
func TestGettingStarted(t *testing.T) {
	testenv.Tool(t, "redis-server")
	blocks := manual.Blocks(t, "../docs/getting-started.md")
	script := strings.Join(blocks["sh"], "")
	const labSetting = "MIGRATE_LAB=tutorial"
	if len(blocks) != 2 || len(blocks["text"]) == 0 || !strings.Contains(script, labSetting) {
		t.Fatalf("the tutorial must have only sh and text blocks and set %s", labSetting)
	}

	// A unique name keeps the test away from a reader's own lab.
	name := fmt.Sprint("doc", os.Getpid())
	ctx := limit(t, testenv.Timeout)
	t.Cleanup(func() {
		if err := lab.Remove(context.WithoutCancel(ctx), name); !errors.Is(err, lab.ErrNone) {
			t.Errorf("the tutorial left lab %s behind (error removing it: %v)", name, err)
		}
	})
	output := runTutorial(ctx, t, strings.ReplaceAll(script, labSetting, "MIGRATE_LAB="+name))

	manual.WantExcerpts(t, output, blocks["text"])
}

// runTutorial returns the script's output. That goes to a file, because a
// background job would keep a pipe open after a failure.
func runTutorial(ctx context.Context, t *testing.T, script string) string {
	t.Helper()
	dir := t.TempDir()
	log, err := os.Create(filepath.Join(dir, "output"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	shell := exec.CommandContext(ctx, "bash", "-euc", script)
	shell.Dir, shell.Stdout, shell.Stderr = dir, log, log
	shell.Env = append(shell.Environ(), "PATH="+bed.Bin+":"+os.Getenv("PATH"), "MIGRATE_SERVER=")
	runErr := shell.Run()
	output, err := os.ReadFile(log.Name())
	t.Logf("output:\n%s", output)
	if err := errors.Join(runErr, err); err != nil {
		t.Fatal(err)
	}
	return string(output)
}
