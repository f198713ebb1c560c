package storage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A Bind is a path of the host that a container mounts.
type Bind struct {
	Source, Path string
	Writable     bool
}

// A Project is a Compose project that leaves whole.
type Project struct {
	Dir   string
	Files []string // that Compose reads
}

// A Claim is a mount of a pod that must lead to the same storage on both nodes.
type Claim struct{ Source, Container, Path string }

const reasonShared = "both hosts see the same storage"

// maxCarried is the number of files that the engine can carry.
const maxCarried = 250_000

// wholeSystem are the directories that a container mounts in order to see its host.
var wholeSystem = []string{"/", "/etc", "/tmp", "/usr", "/usr/share", "/usr/local", "/var", "/var/cache", "/var/lib", "/var/tmp"}

// A candidate is a path that a group's containers mount, or that belongs to its project.
type candidate struct {
	Bind
	real    string // Source without links
	rule    rule
	dir     bool
	follows bool // it belongs to the project, and is carried unless it is equal
	verdict
}

func (c *candidate) tree() Tree {
	if c.dir {
		return Tree{Path: c.Source}
	}
	if info, err := os.Lstat(c.Source); err == nil && !info.Mode().IsRegular() {
		return fileTree(c.real)
	}
	return fileTree(c.Source)
}

// A bindPlan classifies the candidates of a group.
type bindPlan struct {
	*planner
	rules  rules
	all    []*candidate // outer ones first
	mounts []*procfs.Mount
}

func (p *planner) classifyBinds(ctx context.Context) (err error) {
	r := p.request
	if p.Released || len(r.Binds) == 0 && r.Project == nil {
		return nil
	}
	b, own, base := &bindPlan{planner: p, rules: make(rules)}, p.own(append([]string{r.Group}, r.Labels...)...), ""
	if r.Project != nil {
		base = r.Project.Dir
	}
	b.rules.declare(own, true, base)
	b.rules.declare(own, false, base)
	p.answer(b.rules)
	if b.mounts, err = procfs.Mounts(); err != nil {
		return err
	}
	if err := b.gather(); err != nil {
		return err
	}
	probed := slices.DeleteFunc(slices.Clone(b.all), func(c *candidate) bool { return c.rule.stays() })
	verdicts, err := p.probe(ctx, convert.Each(probed, func(c *candidate) probe { return probe{Path: c.Source, Users: c.Writable || c.follows} }))
	for i, v := range verdicts {
		probed[i].verdict = v
	}
	for _, c := range b.all {
		if err == nil && !slices.ContainsFunc(p.Of(migrate.DataCarried), func(outer *Place) bool { return outer.Contains(c.Source) }) {
			err = b.classify(ctx, c)
		}
	}
	return err
}

func (b *bindPlan) gather() (err error) {
	for _, bind := range b.request.Binds {
		err = errors.Join(err, b.consider(bind, false))
	}
	if project := b.request.Project; project != nil {
		for _, path := range append([]string{project.Dir}, project.Files...) {
			err = errors.Join(err, b.consider(Bind{Source: path}, true))
		}
	}
	for path, r := range b.rules { // a part of a mount that is not carried whole, or a directory around some
		if r.carries() && !slices.ContainsFunc(b.all, func(c *candidate) bool { return c.real == path }) {
			err = errors.Join(err, b.consider(Bind{Source: path}, false))
		}
	}
	system := make(rules)
	system.declare(b.own(b.request.Labels...), true, "")
	for _, c := range b.all { // a writable mount is left only by its own path, so that one answer of a drain cannot strand it
		if c.Writable && c.rule.kind == declaredLeft && b.rules[c.real].kind != declaredLeft {
			c.rule = system.at(c.real)
		}
	}
	slices.SortFunc(b.all, func(x, y *candidate) int { return comparePaths(x.Source, y.Source) })
	return err
}

func (b *bindPlan) consider(bind Bind, follows bool) error {
	if at := slices.IndexFunc(b.all, func(c *candidate) bool { return c.Source == bind.Source }); at >= 0 {
		b.all[at].Writable, b.all[at].follows = b.all[at].Writable || bind.Writable, b.all[at].follows || follows
		return nil
	}
	var st unix.Stat_t
	if err := unix.Stat(bind.Source, &st); err != nil {
		return unlessVanished(&os.PathError{Op: "stat", Path: bind.Source, Err: err})
	}
	c := &candidate{Bind: bind, real: Resolve(bind.Source), dir: isDir(&st), follows: follows}
	if c.rule = b.rules.at(c.real); !c.dir && !isRegular(&st) || slices.Contains(wholeSystem, c.real) {
		c.rule = rule{hostsOwn, reasonSystem}
	}
	b.all = append(b.all, c)
	return nil
}

func (b *bindPlan) classify(ctx context.Context, c *candidate) error {
	switch {
	case c.rule.stays():
		if _, listed := b.rules[c.real]; c.Writable && c.dir && !listed && !slices.Contains(wholeSystem, c.real) && !within([]string{"/proc", "/sys", "/dev"}, c.real) {
			b.warn("if it holds data, add "+migrate.CarryDirectoryFlag(c.Source), "the bind mount of %s is in a system directory, and is not copied", c.Source)
		}
		b.add(&Place{name: c.Source, Class: migrate.DataStays, Reason: c.rule.reason})
		return nil
	case c.shared:
		b.add(&Place{name: c.Source, Class: migrate.DataShared, Reason: reasonShared})
		return nil
	case !c.separate && c.ours.Remote && c.theirs.Remote && !c.Writable:
		b.add(&Place{name: c.Source, Class: migrate.DataStays, Reason: "read-only network storage on both hosts"})
		return nil
	}
	place := &Place{Tree: c.tree(), Class: migrate.DataUndecided, needed: true, Explicit: c.rule.kind == mustCarry}
	place.obstacle = b.hardObstacle(c)
	if place.immovable = place.obstacle != ""; place.immovable && place.Explicit {
		b.block(migrate.CodeCarried, "carry its parts separately, or add "+migrate.LeaveDirectoryFlag(c.Source), "cannot carry %s: %s", c.Source, place.obstacle)
		return nil
	}
	wanted := c.Writable || c.follows || c.rule.carries()
	if wanted && !place.Explicit && !place.immovable {
		place.obstacle = b.softObstacle(ctx, c)
	}
	switch {
	case place.obstacle != "" && c.follows && c.Path == "":
		b.leaveBehind(c, place.obstacle)
		return nil
	case place.obstacle != "" || !wanted:
		b.add(b.withoutOthers(place))
		return nil
	case c.rule.carries():
		place.Reason = c.rule.reason
	case c.Writable:
		if place.Reason = "a writable bind mount"; c.Path == "" { // its stopped container does not follow
			b.Answers.override(Answers{Carry: []string{c.Source}})
		}
	default:
		if equal, err := b.leaveEqual(ctx, *place); equal || err != nil {
			return err
		}
		if stale, err := StaleIn(ctx, b.request.Records, place.Tree); err != nil || stale != "" && c.Path == "" {
			b.leaveBehind(c, stale+" is a stale copy")
			return err
		}
		place.Reason = "it belongs to the project"
	}
	place.Class, place.Exact, place.Guarded = migrate.DataCarried, true, true
	b.add(place)
	return nil
}

// leaveBehind adds a part of the project that cannot follow it.
func (b *bindPlan) leaveBehind(c *candidate, why string) {
	b.add(&Place{name: c.Source, Class: migrate.DataStays, Reason: why})
	b.warn("copy what else Compose needs on the destination", "%s does not follow its project as a whole: %s", c.Source, why)
}

// withoutOthers leaves the parts that have another class out of a place.
func (b *bindPlan) withoutOthers(place *Place) *Place {
	for _, c := range b.all {
		if c.Writable || c.shared || c.rule.carries() {
			place.skip(c.Source)
		}
	}
	real := Resolve(place.Path)
	for _, path := range b.rules.stayingIn(real) {
		place.skip(join(place.Path, relative(real, path)))
	}
	return place
}

// leaveEqual adds a part of the project if the destination has the same already.
func (b *bindPlan) leaveEqual(ctx context.Context, place Place) (bool, error) {
	if !b.Compared {
		return false, nil
	}
	err := b.measure(ctx, []*Place{b.withoutOthers(&place)})
	if err == nil {
		err = b.compare(ctx, &place, nil)
	}
	if err != nil || place.Class != migrate.DataEqual {
		return false, err
	}
	place.Follows = true
	b.add(&place)
	return true, nil
}

// hardObstacle says why a path cannot be carried, or is empty.
func (b *bindPlan) hardObstacle(c *candidate) string {
	if tree := c.tree(); !tree.Contains(c.Source) {
		return "it is a symbolic link to a file"
	}
	for _, m := range b.mounts {
		if below(c.real, m.Mountpoint) && (m.Mountpoint != c.real || !c.dir) {
			return m.Mountpoint + " is a mount point"
		}
	}
	for _, inner := range b.all {
		if inner != c && (below(c.Source, inner.Source) || below(c.real, inner.real)) &&
			(!below(c.Source, inner.Source) || inner.real != join(c.real, relative(c.Source, inner.Source))) {
			return inner.Source + " is reached through a symbolic link"
		}
	}
	switch staying := b.rules.stayingIn(c.real); {
	case len(staying) > 0:
		return staying[0] + " stays"
	case isImmovable(c.real):
		return "it holds the files of unrelated programs"
	case b.Compared && !c.separate:
		return "no probe file can be created there, so the hosts may share it"
	}
	return ""
}

// softObstacle says why a path is carried only if the operator asks for that, or is empty.
func (b *bindPlan) softObstacle(ctx context.Context, c *candidate) string {
	switch neighbour := b.neighbourIn(c.real); {
	case neighbour != "":
		return neighbour
	case c.theirs.User != 0:
		return fmt.Sprintf("process %d uses it on the destination", c.theirs.User)
	case c.ours.Remote:
		return "it is on network storage that the hosts do not share"
	case filepath.Dir(c.real) == "/home":
		return "it is a home directory"
	}
	tree := c.tree()
	tree.Exact = true
	if s := b.summarize(ctx, &tree); s.Files+s.Dirs > maxCarried {
		return fmt.Sprintf("it has more than %d files", maxCarried)
	}
	return ""
}

// probeClaims refuses a pod whose replacement would not see the same files.
func (p *planner) probeClaims(ctx context.Context) (err error) {
	claims, pod := p.request.Claims, p.request.Options.ToPod
	verdicts := make([]verdict, len(claims))
	if pod != "" {
		verdicts, err = p.probe(ctx, convert.Each(claims, func(c Claim) probe { return probe{Path: c.Path, Pod: pod, Container: c.Container, source: c.Source} }))
	}
	for i, v := range verdicts {
		place := p.add(&Place{name: claims[i].Container + ":" + claims[i].Path, Class: migrate.DataUndecided, Reason: "must be the same storage on both nodes"})
		if v.shared {
			place.Class, place.Reason = migrate.DataShared, reasonShared
		} else if v.separate && v.ours.Remote && !p.request.Options.Accepts(migrate.CodeLost) { // the comparison of the containers refuses a local directory
			p.block(migrate.CodeFileNotShared, "use a volume that both nodes share", "the storage at %s of container %s is another on the destination", claims[i].Path, claims[i].Container)
		}
	}
	return err
}
