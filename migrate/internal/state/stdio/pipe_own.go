package stdio

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// dumpOwnPipe describes an end of a pipe from the BPF pass, without a system call. It reports whether it could.
// Unread data is left to ReadPipes.
func dumpOwnPipe(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) bool {
	all, p := dumpedPipes(d), &d.Image.Pipes[f.Pipe]
	if !d.OwnsPipe(o) || p.Relay != nil {
		return false
	}
	if p.Bytes = int(o.Facts.Pipe.Slots) * image.PageSize; exceedsLimit(p.Bytes) {
		return false
	}
	found := all.pipesFound[f.Pipe]
	found.noteEnd(o, f)
	found.alive = true
	if found.reads == o && !o.Facts.Pipe.Empty && !d.Inspect {
		all.unread = append(all.unread, f.Pipe)
	}
	return true
}

// ReadPipes completes the pipes of a process with their unread data.
func ReadPipes(d *kind.ProcessDump) error {
	const perCopier = 48 // a copier costs about as much as one pipe
	all := dumpedPipes(d)
	shares := slices.Collect(slices.Chunk(all.unread, perCopier))
	all.unread = nil
	return kind.InParallel(len(shares), func(i int) error {
		c := copierOf(d)
		if i > 0 {
			c = new(copier)
			defer c.Close()
		}
		for _, index := range shares[i] {
			o, p := all.pipesFound[index].reads, &d.Image.Pipes[index]
			fd, err := o.Duplicate()
			if err == nil {
				p.Content, err = c.content(fd, p.Bytes)
				err = errors.Join(err, unix.Close(fd))
			}
			if err != nil {
				return fmt.Errorf("%v, %s: %w", o, o.Link, err)
			}
		}
		return nil
	})
}
