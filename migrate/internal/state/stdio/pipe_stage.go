package stdio

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// StagedPipes creates empty pipes during pre-copy. The freeze only writes their content.
var StagedPipes = kind.Prestage{Prepare: stagePipes, Reconcile: adoptPipes}

// simplePipes lists the read and write ends of the unnamed pipes that have exactly these two descriptions and no packets.
func simplePipes(m *image.Image) (all [][2]image.Index) {
	found := make([]struct {
		ends         [2]image.Index
		count, plain int // plain has a bit for each end that can be staged
	}, len(m.Pipes))
	for i := range m.Files {
		f := &m.Files[i]
		if f.Kind != image.FilePipe {
			continue
		}
		p := &found[f.Pipe]
		p.count++
		if end := f.Flags & unix.O_ACCMODE; end <= unix.O_WRONLY && kind.CanStage(f) {
			p.ends[end], p.plain = i, p.plain|1<<end
		}
	}
	for i, p := range found {
		if p.count == 2 && p.plain == 0b11 && m.Pipes[i].Relay == nil && len(m.Pipes[i].Content) <= 1 {
			all = append(all, p.ends)
		}
	}
	return all
}

func stagePipes(_ context.Context, r *kind.TreeRestore) error {
	s, m := kind.StagedFilesOf(r.Prestaged), r.Image
	for _, files := range simplePipes(m) {
		var ends [2]int
		if s.Full() || unix.Pipe2(ends[:], unix.O_CLOEXEC|unix.O_NONBLOCK) != nil {
			break
		}
		reader := &m.Files[files[0]]
		p := &m.Pipes[reader.Pipe]
		// The write end gets its flags when it has been filled, which must not block.
		if errors.Join(ownPipe(ends[0], p), fillPipe(ends[1], &image.Pipe{Bytes: p.Bytes}), kind.SetStatusFlags(ends[0], reader.Flags)) != nil {
			unix.Close(ends[0])
			unix.Close(ends[1])
			continue
		}
		s.Add(files[0], ends[0])
		s.Add(files[1], ends[1])
	}
	return nil
}

func adoptPipes(r *kind.TreeRestore) error {
	s := kind.StagedFilesOf(r.Prestaged)
	var writers []image.Index
	for _, files := range simplePipes(r.Image) {
		reader, writer := s.Candidate(r, files[0]), s.Candidate(r, files[1])
		if reader == image.None || writer == image.None || s.Inventory.Files[reader].Pipe != s.Inventory.Files[writer].Pipe {
			continue
		}
		was, now := &s.Inventory.Pipes[s.Inventory.Files[reader].Pipe], &r.Image.Pipes[r.Image.Files[files[0]].Pipe]
		if was.Bytes == now.Bytes && was.UID == now.UID && was.GID == now.GID && was.Mode == now.Mode {
			s.Adopt(r, files[0])
			s.Adopt(r, files[1])
			writers = append(writers, files[1])
		}
	}
	return kind.InParallel(len(writers), func(i int) error {
		fd, f := r.Files[writers[i]], &r.Image.Files[writers[i]]
		return errors.Join(writeContent(fd, &r.Image.Pipes[f.Pipe]), kind.SetStatusFlags(fd, f.Flags))
	})
}
