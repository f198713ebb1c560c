package scope

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/parasite"
)

const (
	slice, unit  = "system.slice", "pagurus.scope"
	anchorGroup  = "anchor"
	startTimeout = 2 * time.Minute
)

// A Scope is the transient unit pagurus.scope. It may not be running.
type Scope struct{ group freezer.Group }

// Find locates the scope in the cgroup v2 hierarchy at mount. It reports false
// if systemd does not manage that hierarchy.
func Find(mount string) (Scope, bool) {
	manager, err := freezer.Of(mount, 1)
	if err != nil || filepath.Base(manager.Dir()) != "init.scope" {
		return Scope{}, false
	}
	return Scope{manager.Parent().Child(slice).Child(unit)}, true
}

// Dir is the scope's cgroup directory.
func (s Scope) Dir() string { return s.group.Dir() }

// Ensure starts the scope and its anchor, unless they are running.
func (s Scope) Ensure(ctx context.Context) error {
	if pids, err := s.group.Child(anchorGroup).Processes(); err != nil || len(pids) > 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if exec.CommandContext(ctx, "systemctl", "is-active", "--quiet", unit).Run() == nil {
		return s.startAnchor()
	}
	if err := s.start(ctx); err != nil {
		return fmt.Errorf("starting %s: %w", unit, err)
	}
	return nil
}

// start creates the scope around cat(1), which holds it until the anchor runs.
// Its first echo shows that the scope exists.
func (s Scope) start(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, "systemd-run", "--scope", "--quiet", "--collect", "--unit="+unit, "--slice="+slice,
		"--description=Processes migrated by Pagurus", "--property=Delegate=yes", "--property=TasksMax=infinity", "cat")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	echo := []byte{'\n'}
	_, err := in.Write(echo)
	if err == nil {
		_, err = io.ReadFull(out, echo)
	}
	if err == nil {
		err = s.startAnchor()
	}
	if err := errors.Join(in.Close(), cmd.Wait()); err != nil {
		return fmt.Errorf("systemd-run: %w: %s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	return err
}

func (s Scope) startAnchor() error {
	group := s.group.Child(anchorGroup)
	if err := group.Make(); err != nil {
		return err
	}
	dir, err := os.Open(group.Dir())
	if err != nil {
		return err
	}
	defer dir.Close()
	pid, err := parasite.Idle(sd.ScopeAnchor, dir)
	if err != nil {
		return err
	}
	anchor, err := os.FindProcess(pid)
	if err == nil {
		go anchor.Wait() // leave no zombie if it is killed
	}
	return err
}

// Release ends the scope if it contains nothing but the anchor. Even an empty
// cgroup is kept: recovery reads its freezer state.
func (s Scope) Release() error {
	entries, _ := os.ReadDir(s.Dir()) // the scope may have been stopped
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.IsDir() && e.Name() != anchorGroup }) {
		return nil
	}
	return s.group.Child(anchorGroup).Kill()
}
