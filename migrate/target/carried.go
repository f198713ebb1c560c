package target

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"syscall"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// Open files that this host lacks are objects of the image. If there is a mirror (storage.go), it supplies their content
// and metadata; otherwise those arrive as for other objects:
//
//	answerNeeds   says which these are
//	growObjects   makes each beside its place, before the first layout that has it
//	applyLayout   gives them their names, in directories that only we can enter (stage.Stage)
//	finishFiles   gives them what they have beside content, and syncs them, after each round and when the process stands still
//	placeFiles    gives them the names that they have then; the process opens and executes them where they lie
//	Commit        puts them in their places, before the process runs
//
// Until then nobody here sees them, and Release removes them.

// answerNeeds answers the source's question which of the tree's files are to come along.
func (set *fileSet) answerNeeds(ctx context.Context, payload []byte) error {
	needs, err := image.DecodeNeeds(payload)
	if err != nil {
		return err
	}
	c := set.newCheck(ctx)
	c.Frozen = needs.Frozen
	lacks := make([]bool, len(needs.Files))
	for i := range needs.Files {
		f := &needs.Files[i]
		if set.checked[checkedFileOf(f)] {
			continue
		}
		lifecycle.CheckFile(c, f)
		if lacks[i] = file.Lacks(c, f.Path); !lacks[i] {
			set.noteChecked(needs.Files[i : i+1])
		}
	}
	if err := blocked(c); err != nil {
		return err
	}
	set.storage.Appends = c.Storage.Appends
	var paths []string
	for _, f := range c.Lacking {
		if !set.storage.mirror.InLayer(f.Path) {
			paths = append(paths, f.Path)
		}
	}
	if err := set.stage.Enter(paths...); err != nil { // of many at once, as the plan is synced
		return err
	}
	return wire.WriteReply(set.conn, wire.Reply{Kind: wire.Lacking, Lacks: lacks})
}

// arrange gives what comes along the names that it has by now.
func (set *fileSet) arrange(objects []image.Object, around *image.Surroundings, frozen bool) error {
	unasked := func(o image.Object) bool { return o.Carried != nil && !set.mayCome(o.Carried.Paths...) }
	if !set.carries() && len(around.Directories)+len(around.Links) > 0 || slices.ContainsFunc(objects, unasked) {
		return errUnrequested
	}
	return set.stage.Arrange(objects, around, frozen)
}

// mayCome reports whether files may come to these paths: shared memory does without being asked for.
func (set *fileSet) mayCome(paths ...string) bool {
	return set.config.Options.CarryFiles != migrate.CarryNone || !slices.ContainsFunc(paths, func(path string) bool {
		return !file.IsPosixMemory(path) && !slices.Contains(set.storage.Logs, path)
	})
}

var errUnrequested = errors.New("the source sent files that the migration did not request")

// mirrored reports an object whose content and metadata the mirror maintains.
func (set *fileSet) mirrored(o *image.Object) bool {
	return o.Kind == image.ObjectCarried && set.storage.mirror.Bound(o.Space)
}

// finishFiles makes the files complete that have changed since it was called last.
func (set *fileSet) finishFiles(objects []image.Object) error {
	var group errgroup.Group
	group.SetLimit(64) // each waits for the disk in a thread of its own
	for i, file := range set.objects {
		o := &objects[i]
		if o.Carried == nil || set.mirrored(o) {
			delete(set.finished, i) // or a source could have each layout's kept
			continue
		}
		if !set.memory.takeChanged(pageserver.SpaceID(o.Space)) && reflect.DeepEqual(*o, set.finished[i]) {
			continue
		}
		set.finished[i] = *o
		group.Go(func() error { return stage.FinishCarried(file, o) })
	}
	return group.Wait()
}

// placeFiles has everything as it will be when the process runs.
func (set *fileSet) placeFiles(m *image.Image) error {
	for _, g := range set.storage.Trees {
		if set.storage.mirror == nil || !set.stage.Has(g.Path) {
			return fmt.Errorf("the source did not send the carried directory %s", g.Path)
		}
	}
	if err := set.arrange(m.Objects, &m.Surroundings, true); err != nil {
		return err
	}
	if err := set.finishFiles(m.Objects); err != nil {
		return err
	}
	for i := range m.Files {
		if f := &m.Files[i]; f.Carried && !set.stage.Has(f.Path) {
			return fmt.Errorf("the source did not send the carried file %s", f.Path)
		}
	}
	return set.closeForWriting(m.Objects)
}

// closeForWriting leaves files that come along, and deleted ones, open for reading alone: who has one open for writing keeps it from being a
// process's program. So does who is being started, until he executes: he has copies of our descriptors.
func (set *fileSet) closeForWriting(objects []image.Object) error {
	syscall.ForkLock.Lock()
	defer syscall.ForkLock.Unlock()
	for i, file := range set.objects {
		if objects[i].Kind != image.ObjectCarried && objects[i].Kind != image.ObjectDeletedFile {
			continue
		}
		own, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", file.Fd()), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		set.objects[i] = os.NewFile(uintptr(own), file.Name())
		if err := file.Close(); err != nil {
			return err
		}
	}
	return nil
}
