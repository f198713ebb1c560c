package anon

import (
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Rewatch adds files to their epoll sets again, after they have replaced their placeholders.
func Rewatch(tree *kind.TreeRestore, replaced func(*image.File) bool) error {
	done := make(map[image.Index]bool)
	for _, r := range tree.Processes {
		for _, d := range r.Process.Descriptors {
			var watches []image.Watch
			for _, w := range tree.Image.Files[d.File].Epoll {
				if !done[d.File] && replaced(&tree.Image.Files[w.File]) {
					watches = append(watches, w)
				}
			}
			if watches == nil {
				continue
			}
			done[d.File] = true
			s := newRegistrar(r, d.FD)
			for _, w := range watches {
				s.add(w)
			}
			if err := s.Run(); err != nil {
				return err
			}
		}
	}
	return nil
}
