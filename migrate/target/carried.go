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
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// Open files that this host lacks are objects of the image. If there is a mirror (storage.go), it supplies their content
// and metadata; otherwise those arrive as for other objects:
//
//	answerNeeds   says which these are
//	growObjects   makes each beside its place, before the first layout that has it
//	applyLayout   gives them their names, in directories that only we can enter (resource.Stage)
//	finishFiles   gives them what they have beside content, and syncs them, after each round and when the process stands still
//	placeFiles    gives them the names that they have then; the process opens and executes them where they lie
//	Commit        puts them in their places, before the process runs
//
// Until then nobody here sees them, and Release removes them.

// answerNeeds answers the source's question which of the tree's files are to come along.
func (s *Shell) answerNeeds(ctx context.Context, payload []byte) error {
	needs, err := image.DecodeNeeds(payload)
	if err != nil {
		return err
	}
	c := s.newCheck(ctx)
	c.Frozen = needs.Frozen
	lacks := make([]bool, len(needs.Files))
	for i := range needs.Files {
		f := &needs.Files[i]
		if s.checked[checkedFileOf(f)] {
			continue
		}
		c.CheckFile(f)
		if lacks[i] = c.Lacks(f.Path); !lacks[i] {
			s.noteChecked(needs.Files[i : i+1])
		}
	}
	if err := blocked(c); err != nil {
		return err
	}
	var paths []string
	for _, f := range c.Lacking {
		paths = append(paths, f.Path)
	}
	if err := s.stage.Enter(paths...); err != nil { // of many at once, as the plan is synced
		return err
	}
	return wire.WriteReply(s.conn, wire.Reply{Kind: wire.Lacking, Lacks: lacks})
}

// arrange gives what comes along the names that it has by now.
func (s *Shell) arrange(objects []image.Object, around *image.Surroundings, frozen bool) error {
	unasked := func(o image.Object) bool { return o.Carried != nil && !s.mayCome(o.Carried.Paths...) }
	if !s.carries() && len(around.Directories)+len(around.Links) > 0 || slices.ContainsFunc(objects, unasked) {
		return errUnrequested
	}
	return s.stage.Arrange(objects, around, frozen)
}

// mayCome reports whether files may come to these paths: shared memory does without being asked for.
func (s *Shell) mayCome(paths ...string) bool {
	return s.config.Options.CarryFiles != migrate.CarryNone || !slices.ContainsFunc(paths, func(path string) bool {
		return !resource.IsPosixMemory(path) && !slices.Contains(s.storage.Logs, path)
	})
}

var errUnrequested = errors.New("the source sent files that the migration did not request")

// mirrored reports an object whose content and metadata the mirror maintains.
func (s *Shell) mirrored(o *image.Object) bool {
	return o.Kind == image.ObjectCarried && s.storage.mirror.Bound(o.Space)
}

// finishFiles makes the files complete that have changed since it was called last.
func (s *Shell) finishFiles(objects []image.Object) error {
	var group errgroup.Group
	group.SetLimit(64) // each waits for the disk in a thread of its own
	for i, file := range s.objects {
		o := &objects[i]
		if o.Carried == nil || s.mirrored(o) {
			delete(s.finished, i) // or a source could have each layout's kept
			continue
		}
		if !s.memory.takeChanged(pageserver.SpaceID(o.Space)) && reflect.DeepEqual(*o, s.finished[i]) {
			continue
		}
		s.finished[i] = *o
		group.Go(func() error { return resource.FinishCarried(file, o) })
	}
	return group.Wait()
}

// placeFiles has everything as it will be when the process runs.
func (s *Shell) placeFiles(m *image.Image) error {
	for _, g := range s.storage.Trees {
		if s.storage.mirror == nil || !s.stage.Has(g.Path) {
			return fmt.Errorf("the source did not send the carried directory %s", g.Path)
		}
	}
	if err := s.arrange(m.Objects, &m.Surroundings, true); err != nil {
		return err
	}
	if err := s.finishFiles(m.Objects); err != nil {
		return err
	}
	for i := range m.Files {
		if f := &m.Files[i]; f.Carried && !s.stage.Has(f.Path) {
			return fmt.Errorf("the source did not send the carried file %s", f.Path)
		}
	}
	return s.closeForWriting(m.Objects)
}

// closeForWriting leaves files that come along, and deleted ones, open for reading alone: who has one open for writing keeps it from being a
// process's program. So does who is being started, until he executes: he has copies of our descriptors.
func (s *Shell) closeForWriting(objects []image.Object) error {
	syscall.ForkLock.Lock()
	defer syscall.ForkLock.Unlock()
	for i, file := range s.objects {
		if objects[i].Kind != image.ObjectCarried && objects[i].Kind != image.ObjectDeletedFile {
			continue
		}
		own, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", file.Fd()), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		s.objects[i] = os.NewFile(uintptr(own), file.Name())
		if err := file.Close(); err != nil {
			return err
		}
	}
	return nil
}
