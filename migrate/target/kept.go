package target

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/migrate/internal/format/persist"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
)

// The journal goes with the boot, and with it nearly all that it undoes. Files that come along do not, nor those of
// unix sockets and logs, nor fleeting names: where they lie is written down once more, synced, before they are made. Files that an agent finds
// there of another boot were never worked with, for they are forgotten, synced too, before the process runs.

// kept is one migration's.
type kept struct {
	Boot     string            `json:"boot"`
	Staging  stage.Staging     `json:"staging"`
	Visible  lifecycle.Visible `json:"visible,omitzero"`
	Fleeting stage.Fleeting    `json:"fleeting,omitempty"`
}

// Keep has that written down in a directory, which is made if it is not there, and removes what another boot has left.
func (h *Host) Keep(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return &os.PathError{Op: "stat", Path: dir, Err: err}
	}
	if int(st.Uid) != os.Geteuid() || st.Mode&0o022 != 0 { // he could have anything removed
		return fmt.Errorf("%s (owner %d) must be owned by the agent's user and not be writable by group or others: %w", dir, st.Uid, fs.ErrPermission)
	}
	h.kept = dir
	h.resumePurges()
	all, err := filepath.Glob(filepath.Join(dir, "*"+keptSuffix+"*"))
	errs := []error{err}
	for _, path := range all {
		errs = append(errs, h.sweepKept(path))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("removing files staged before the last boot: %w", err)
	}
	return nil
}

const keptSuffix = ".json"

// halfKept matches the temporary files of [atomicfile.Write] and, with the dot, of earlier releases.
var halfKept = regexp.MustCompile(`\.json\.?\d+$`)

func (h *Host) sweepKept(path string) error {
	switch {
	case halfKept.MatchString(path): // nothing was made by it
		return os.Remove(path)
	case !strings.HasSuffix(path, keptSuffix):
		return nil
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var k kept
	if err := persist.UnmarshalJSON(data, &k); err != nil {
		return fmt.Errorf("reading %s: %w", path, err)
	}
	if k.Boot == h.machine.BootID {
		return nil // the journal has it
	}
	if !k.Staging.Valid() {
		return fmt.Errorf("%s contains the invalid staging directory name %q", path, k.Staging.Name)
	}
	k.Fleeting.Discard()
	if err := errors.Join(k.Visible.Discard(), k.Staging.Discard()); err != nil {
		return err
	}
	return os.Remove(path)
}

func (set *fileSet) keptPath() string {
	return filepath.Join(set.host.kept, set.plan.Migration+keptSuffix)
}

func (set *fileSet) namer() stage.Namer {
	return stage.Namer{Plan: &set.plan.Fleeting, Save: set.saveSynced}
}

// saveSynced saves the plan when it has more of what is made on disks.
func (set *fileSet) saveSynced() error {
	if err := set.keep(); err != nil {
		return err
	}
	return set.save()
}

// foresee writes down what the tree will have made, as far as that is known while it runs.
func (set *fileSet) foresee() error {
	if set.visible = lifecycle.Foresee(set.config.Inventory, set.stage, set.rights); set.visible.Empty() && len(set.plan.Fleeting) == 0 {
		return nil
	}
	return set.keep()
}

// cover writes down the rest, in the freeze.
func (set *fileSet) cover(arrival *lifecycle.Arrival) error {
	if !set.visible.Cover(arrival) {
		return nil
	}
	return set.keep()
}

func (set *fileSet) keep() error {
	if set.host.kept == "" {
		return nil
	}
	data, err := persist.MarshalJSON(kept{set.host.machine.BootID, set.plan.Staging, set.visible, set.plan.Fleeting})
	if err == nil {
		err = atomicfile.Write(set.keptPath(), data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("recording the location of staged files: %w", err)
	}
	return nil
}

// publishFiles puts the files in their places. It may be repeated. Whatever comes of it, the process works with them from now
// on, and they are not to be removed after a failure of the machine. What was not done is returned.
func (set *fileSet) publishFiles() []error {
	staging := &set.plan.Staging
	if len(staging.Dirs) == 0 {
		return nil
	}
	lost, synced := staging.Publish(), []string(nil)
	if set.host.kept != "" {
		synced = append(synced, set.host.kept)
	}
	return slices.DeleteFunc(append(lost, set.forgetStaging(), staging.Sync(synced...)), func(err error) bool { return err == nil })
}

// discardFiles removes them. What cannot be removed is told once: nobody is to wait for it, and the next boot tries it again.
func (set *fileSet) discardFiles() error {
	if set.left || len(set.plan.Staging.Dirs) == 0 {
		return nil
	}
	if err := set.plan.Staging.Discard(); err != nil {
		set.left = true
		return err
	}
	return set.forgetStaging()
}

func (set *fileSet) forgetStaging() error {
	if set.host.kept == "" {
		return nil
	}
	if err := os.Remove(set.keptPath()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
