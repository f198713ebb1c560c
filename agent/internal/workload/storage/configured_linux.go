package storage

import (
	"context"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/migrate"
)

// serviceTrees hold what services write, so a unit's reach accounts for them.
var serviceTrees = []string{configuration, "/var/lib", "/var/spool", "/var/cache", "/var/mail", "/var/backups", "/var/tmp"}

// compareConfigured adds the paths that a unit's configuration names and that it can only read, such as a document root.
func (s *search) compareConfigured(ctx context.Context) error {
	var trees []Tree
	for _, path := range slices.Compact(slices.Sorted(slices.Values(convert.Each(s.unit.Configured, Resolve)))) {
		var st unix.Stat_t
		known := func(p *Place) bool { return p.Path != "" && p.Contains(path) }
		switch {
		case !s.Compared, isCommon(path), within(serviceTrees, path), s.rules.at(path).stays(), isLog(filepath.Base(path)), slices.ContainsFunc(s.Places, known):
		case s.hasMounts(path) || len(s.rules.stayingIn(path)) > 0 || s.unit.HostPath(path) != path || unix.Lstat(path, &st) != nil: // a word may only look like a path
		case isDir(&st):
			trees = append(trees, Tree{Path: path})
		case isRegular(&st):
			trees = append(trees, fileTree(path))
		}
	}
	if len(trees) == 0 {
		return nil
	}
	verdicts, err := s.probe(ctx, convert.Each(trees, func(t Tree) probe { return probe{Path: t.Path} }))
	for i, v := range verdicts {
		if !v.shared && !v.ours.Remote {
			s.add(&Place{Tree: trees[i], Class: migrate.DataUndecided, configured: true, likelyOwner: s.tenantOf(trees[i].Path)})
		}
	}
	return err
}

// tenantOf names another workload that works in or mounts a directory, a part of it or one above it. It may return "".
func (s *search) tenantOf(dir string) (name string) {
	for path, owner := range s.request.Tenants {
		if (below(dir, path) || below(path, dir)) && !isCommon(path) {
			name = max(name, owner)
		}
	}
	return name
}
