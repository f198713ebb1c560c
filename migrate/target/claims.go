package target

import (
	"fmt"
	"maps"
	"sync"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/replace"
)

// claims keeps two migrations from carrying one directory here at the same time. Each would
// approve the old content, and the second to commit would replace the first one's files.
type claims struct {
	mu         sync.Mutex
	migrations map[string]string // by directory
}

func (c *claims) take(migration string, trees []*replace.Guard) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, g := range trees {
		for dir, other := range c.migrations {
			if other != migration && (datadir.Contains(dir, g.Path) || datadir.Contains(g.Path, dir)) {
				return fmt.Errorf("cannot carry %s: migration %s is carrying %s to the same host", g.Path, other, dir)
			}
		}
	}
	if c.migrations == nil {
		c.migrations = make(map[string]string)
	}
	for _, g := range trees {
		c.migrations[g.Path] = migration
	}
	return nil
}

func (c *claims) release(migration string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.migrations, func(_, owner string) bool { return owner == migration })
}

// checkUnused fails if a process has begun to use a directory that the commit would replace.
func (s *Shell) checkUnused() error {
	for _, g := range s.files.storage.Trees {
		uses, err := g.Uses()
		if err != nil {
			return fmt.Errorf("checking whether %s is in use on the destination: %w", g.Path, err)
		}
		if len(uses) == 0 {
			continue
		}
		skeleton, err := s.group.Processes()
		if err != nil {
			return err
		}
		if o := g.Conflict(uses, skeleton); o != nil {
			return o
		}
	}
	return nil
}
