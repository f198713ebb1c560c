package storage

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A workload may reach its data through a symbolic link. Without the same link, it would not find that data on the destination.

// noteLink records a link that the search has met, unless it is only a user's shortcut.
func (s *search) noteLink(dir, name string) {
	if isCommon(dir) && !home.MatchString(dir) || within(s.unit.Named, dir) || dir == s.unit.Cwd {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.links = append(s.links, join(dir, name))
	}
}

// noteLinksIn records the links among the components of some paths.
func (p *planner) noteLinksIn(paths []string) {
	for _, path := range paths {
		for ; filepath.IsAbs(path) && path != "/"; path = filepath.Dir(path) {
			if st := new(unix.Stat_t); unix.Lstat(path, st) == nil && isLink(st) {
				p.links = append(p.links, join(Resolve(filepath.Dir(path)), filepath.Base(path)))
			}
		}
	}
}

// checkLinks refuses a link to carried data that the destination lacks.
func (p *planner) checkLinks(ctx context.Context) error {
	if !p.Compared {
		return nil
	}
	p.noteLinksIn(p.request.Spelled)
	carried := p.Of(migrate.DataCarried)
	for _, link := range slices.Compact(slices.Sorted(slices.Values(p.links))) {
		if at := slices.IndexFunc(carried, func(c *Place) bool { return c.Contains(link) }); at >= 0 {
			if err := carried[at].addLink(link); err != nil {
				return err
			}
			continue
		}
		data := Resolve(link)
		leads := slices.ContainsFunc(carried, func(c *Place) bool { return c.Contains(data) || data != "/" && below(data, c.Path) })
		provided := within([]string{"/var/lib/private", "/var/cache/private"}, data) // by systemd, for a dynamic user
		if !leads && len(p.request.Units) > 0 || provided || p.request.Options.Accepts(migrate.CodeFileDiffers) {
			continue
		}
		ours, theirs, err := p.askBoth(ctx, query{List: new(fileTree(link))})
		if err != nil {
			return err
		}
		if len(ours.Entries) == 0 || len(theirs.Entries) > 0 && theirs.Entries[0].Target == ours.Entries[0].Target {
			continue
		}
		command := fmt.Sprintf("mkdir -p %s && ln -sT %s %s", migrate.ShellQuote(filepath.Dir(link)), migrate.ShellQuote(ours.Entries[0].Target), migrate.ShellQuote(link))
		if len(theirs.Entries) > 0 {
			command = fmt.Sprintf("mv -T %s %s && %s", migrate.ShellQuote(link), migrate.ShellQuote(fhs.Aside(link, "link")), command)
		}
		p.block(migrate.CodeFileDiffers, migrate.OrAccept("run `"+command+"` there", migrate.CodeFileDiffers), "%s is a symbolic link to data of %s, but not on the destination", link, p.Name)
	}
	return nil
}

// addLink has a link created before the containers start.
func (p *Place) addLink(link string) (err error) {
	if !p.Guarded {
		return nil
	} else if p.Links == nil {
		p.Links = make(map[string]string)
	}
	p.Links[relative(p.Path, link)], err = os.Readlink(link)
	return err
}
