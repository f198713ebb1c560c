package stage

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Fleeting are paths that exist for an instant: a removed directory cannot be made without one, nor a deleted file on a
// file system without O_TMPFILE. It is plain data, for the plan of who takes over.
type Fleeting [][]byte

// maxFleeting are remembered. One is in use at a time, so that the oldest can be forgotten.
const maxFleeting = 64

// StagedState gives a restore access to the destination's staged files.
type StagedState struct {
	Stage *Stage // what comes along; nil: nothing does
	Namer Namer  // of what is to have no name
}

// StagedOf returns the StagedState of a restore.
var StagedOf = kind.PerRestore(kind.Zero[StagedState])

// Foresee chooses those of a tree that still runs, so that its freeze does not wait for a disk.
func (f *Fleeting) Foresee(inventory *image.Image) {
	foresee := func(path string, removed *image.Removed) {
		if removed == nil {
			return
		}
		if dir := NearestDirectory(path); f.nameIn(dir) == "" {
			f.choose(dir)
		}
		f.reserve(placeholders(path))
	}
	for i := range inventory.Files {
		foresee(inventory.Files[i].Path, inventory.Files[i].Removed)
	}
	for i := range inventory.Processes {
		foresee(inventory.Processes[i].Cwd, inventory.Processes[i].CwdRemoved)
	}
}

// nameIn returns the last name that was chosen in a directory, or "".
func (f *Fleeting) nameIn(dir string) string {
	for _, path := range slices.Backward(*f) {
		if filepath.Dir(string(path)) == dir && isRandomName(string(path)) {
			return filepath.Base(string(path))
		}
	}
	return ""
}

func (f *Fleeting) choose(dir string) (name string) {
	name = stagingPrefix + rand.Text()
	*f = append((*f)[max(0, len(*f)+1-maxFleeting):], []byte(filepath.Join(dir, name)))
	return name
}

// Discard removes what is there of them, unless somebody has put something into it. It may be repeated.
func (f *Fleeting) Discard() {
	for _, path := range slices.Backward(*f) {
		if isRandomName(string(path)) || isPlaceholder(string(path)) {
			_ = os.Remove(string(path)) // as a rule it is not there
		}
	}
}

// A Namer gives out fleeting names, each after it is saved. It is for one goroutine at a time.
type Namer struct {
	Plan *Fleeting
	Save func() error
}

// Create has something made in a directory, under a name that the plan has. Who has seen that name may have taken it since:
// then, and only then, another one is tried.
func (n Namer) Create(dir string, create func(name string) error) error {
	if name := n.Plan.nameIn(dir); name != "" {
		if err := create(name); !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	name := n.Plan.choose(dir)
	if err := n.Save(); err != nil {
		return err
	}
	return create(name)
}
