package storage

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A Unit is a workload that sees the host's files. Its paths have no symbolic links.
type Unit struct {
	Label string
	Credentials
	// Dedicated are its system users, and Exclusive those among them that no other running service has.
	Dedicated, Exclusive []uint32
	// Sandbox says where its mounts let it write, from each path downwards.
	Sandbox map[string]bool
	// Binds has the sources of BindPaths=, by the path at which it sees them.
	Binds map[string]string

	Cwd        string
	State      map[string]string // the directories that systemd manages for it, with their settings
	Homes      []string          // the directories that would be named after it
	Named      []string          // the paths in its unit, command line and environment, and where it works
	Spelled    []string          // the same and State, with their symbolic links
	Configured []string          // the paths in its configuration files
	Ignored    []string          // files that its manager recreates

	// OthersPaths and OthersUsers are the directories and system users of other workloads, with their names.
	OthersPaths map[string]string
	OthersUsers map[uint32]string
	// OthersNames are what the directories of other units, but not its own, may be called.
	OthersNames map[string]string
}

// configuration stays. What the unit's users can write there is compared, for a warning.
const configuration = "/etc"

// pseudoFS matches the file systems without data, and autofs, whose mounts are listed by themselves.
var pseudoFS = regexp.MustCompile(`^(proc|sysfs|cgroup2?|devtmpfs|devpts|mqueue|nsfs|autofs|binfmt_misc|rpc_pipefs|bpf|(debug|trace|security|config|hugetlb)fs|fuse\.lxcfs)$`)

func (p *planner) searchUnits(ctx context.Context) error {
	for _, u := range p.request.Units {
		s := &search{planner: p, unit: *u, rules: make(rules), mounts: make(map[string]string), shared: make(map[string]bool), waypoints: make(map[string][]string)}
		if err := errors.Join(s.readMounts(), s.makeRules()); err != nil {
			return err
		}
		if err := s.probeMounts(ctx); err != nil {
			return err
		}
		s.noteLinksIn(u.Spelled)
		if err := s.run(ctx); err != nil {
			return err
		}
		if err := s.compareConfigured(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (s *search) readMounts() error {
	mounts, err := procfs.Mounts()
	for _, m := range mounts {
		s.mounts[m.Mountpoint] = m.FSType
		for option := range strings.SplitSeq(m.VFSOptions, ",") {
			if key, dir, _ := strings.Cut(option, "="); m.FSType == "overlay" && (key == "upperdir" || key == "workdir") && filepath.IsAbs(dir) {
				s.rules.set(hostsOwn, reasonSystem, filepath.Clean(dir))
			}
		}
	}
	return err
}

// makeRules goes from the weakest rules to the strongest.
func (s *search) makeRules() error {
	u, own := &s.unit, s.own(s.unit.Label)
	s.rules.set(usersOnly, "", "/var/tmp")
	if err := s.noteOthers(); err != nil {
		return err
	}
	for _, d := range own {
		if d.Reach != nil {
			s.rules.set(usersOnly, "outside the reach declared in "+d.origin, "/")
			u.Named, u.Homes = slices.Concat(u.Named, expand(u.Cwd, *d.Reach...)), nil
		}
		for _, name := range d.Users {
			if err := u.addUser(name); err != nil {
				return fmt.Errorf("%s: %w", d.origin, err)
			}
		}
	}
	s.rules.declare(own, true, "")
	if s.Compared && len(u.UIDs) > 0 {
		s.rules.set(usersOnly, "", configuration)
	}
	s.rules.set(hostsOwn, reasonSystem, Resolve(filepath.Dir(s.request.AnswersDir)))
	for _, dir := range u.Homes {
		if !s.rules.at(dir).stays() || filepath.Base(dir) == strings.TrimSuffix(filepath.Base(u.Label), ".service") {
			s.rules.set(belongs, "named after the service", dir)
		}
	}
	for dir, setting := range u.State {
		s.rules.set(belongs, setting, dir)
		u.Granted = append(slices.Clip(u.Granted), dir)
	}
	s.rules.declare(own, false, u.Cwd)
	s.answer(s.rules)
	return nil
}

// noteOthers adds the rules for the data of other workloads.
func (s *search) noteOthers() error {
	for _, d := range s.declarations {
		if !d.appliesTo(s.request.Labels...) && d.IfExists == "" {
			s.rules.set(hostsOwn, "data of "+d.Match[0], expand("", d.Carry...)...)
		}
	}
	files, err := os.ReadDir(s.request.AnswersDir)
	for _, e := range files {
		// Another workload's broken file only leaves more to compare.
		if a, err := readAnswers(join(s.request.AnswersDir, e.Name())); err == nil {
			s.rules.set(hostsOwn, "data of "+strings.Replace(strings.TrimSuffix(e.Name(), ".toml"), "-", "/", 1), slices.DeleteFunc(a.Carry, s.mayShare)...)
		}
	}
	for path, name := range s.unit.OthersPaths {
		if !isCommon(path) {
			s.rules.set(hostsOwn, "data of "+name, path)
		}
	}
	return unlessVanished(err)
}

// mayShare reports a directory that the unit may need although another workload has carried it.
func (s *search) mayShare(dir string) bool {
	return isCommon(dir) || within([]string{"/home", "/var/mail", "/var/spool/mail"}, dir) || s.isConfigured(dir)
}

func (s *search) isConfigured(dir string) bool {
	return slices.ContainsFunc(slices.Concat(s.unit.Configured, s.unit.Named), func(path string) bool { return below(dir, path) || below(path, dir) && !isCommon(path) })
}

// likelyOwner names the other workload that a directory seems to belong to, or returns "". It only orders the remedies.
func (s *search) likelyOwner(dir string, st *unix.Stat_t) (name string) {
	if s.isConfigured(dir) || s.unit.permits(dir, st, unix.W_OK) {
		return ""
	}
	if name = s.tenantOf(dir); name == "" && slices.Contains([]string{"/var/lib", "/var/spool", "/var/cache"}, filepath.Dir(dir)) {
		return s.unit.OthersNames[filepath.Base(dir)]
	}
	return name
}

// addUser adds a user that the service has no process of at present. The host need not have it.
func (c *Credentials) addUser(name string) error {
	u, err := user.Lookup(name)
	if _, unknown := errors.AsType[user.UnknownUserError](err); unknown {
		return nil
	} else if err != nil {
		return err
	}
	groups, err := u.GroupIds()
	number := func(id string) uint32 {
		n, parseErr := strconv.ParseUint(id, 10, 32)
		err = errors.Join(err, parseErr)
		return uint32(n)
	}
	c.UIDs, c.GIDs = append(slices.Clip(c.UIDs), number(u.Uid)), slices.Concat(c.GIDs, convert.Each(groups, number))
	return err
}

// writableAt reports whether the unit's mounts let it write at a path.
func (u *Unit) writableAt(path string) bool {
	for ; ; path = filepath.Dir(path) {
		if writable, ok := u.Sandbox[path]; ok || path == "/" {
			return writable
		}
	}
}

// probeMounts probes each path at which sharing may begin or end.
func (s *search) probeMounts(ctx context.Context) error {
	paths := slices.Concat(slices.Collect(maps.Keys(s.mounts)), s.theirMounts, slices.Collect(maps.Keys(s.unit.Sandbox)))
	paths = slices.DeleteFunc(paths, func(path string) bool {
		var st unix.Stat_t
		if !filepath.IsAbs(path) || s.staysWhole(path) || !s.unit.writableAt(path) || pseudoFS.MatchString(s.mounts[path]) {
			return true
		}
		return s.isRemote(path) && (unix.Stat(path, &st) != nil || !s.canWrite(s.rules.at(path), path, &st))
	})
	for path, r := range s.rules {
		if r.carries() {
			paths = append(paths, path)
		}
	}
	paths = slices.Compact(slices.Sorted(slices.Values(append(paths, s.unit.Named...))))
	verdicts, err := s.probe(ctx, convert.Each(paths, func(path string) probe { return probe{Path: path} }))
	for i, v := range verdicts {
		s.shared[paths[i]] = v.shared
	}
	return err
}

// staysWhole reports a path that the search does not enter.
func (s *search) staysWhole(path string) bool {
	r := s.rules.at(path)
	return r.kind == hostsOwn && !within(s.unit.Named, path) || r.kind == declaredLeft && (len(s.unit.Dedicated) == 0 || s.isRemote(path))
}

var remoteFS = regexp.MustCompile(`^(nfs|cifs|smb|ceph|fuse($|\.)|9p|virtiofs|lustre|gpfs|afs|gfs2|ocfs2)`)

// isRemote reports the mount point of a network file system.
func (s *search) isRemote(path string) bool { return remoteFS.MatchString(s.mounts[path]) }

// carry adds a path that belongs to the unit. If it cannot be carried whole, carry says why.
func (s *search) carry(path string, st *unix.Stat_t, r rule) (obstacle string) {
	if r.kind != mustCarry {
		switch neighbour := s.neighbourIn(path); {
		case neighbour != "":
			return neighbour
		case s.hasMounts(path):
			return "it contains a mount point"
		case isImmovable(path) || len(s.rules.stayingIn(path)) > 0:
			return "a part of it stays"
		}
	}
	place := &Place{Tree: Tree{Path: path, Exact: true}, Class: migrate.DataCarried, Reason: r.reason, Explicit: r.kind == mustCarry}
	place.Guarded = !s.Released && !s.unit.writableAt(path) // the engine cannot stage it through the unit's mounts
	if !isDir(st) {
		place.Tree, place.Guarded = fileTree(path), true
	}
	s.add(place)
	return ""
}

func (s *search) hasMounts(dir string) bool {
	for _, paths := range []iter.Seq[string]{maps.Keys(s.mounts), maps.Keys(s.unit.Sandbox)} {
		for path := range paths {
			if path != dir && below(dir, path) {
				return true
			}
		}
	}
	return false
}

// HostPath returns where the host has a path that the unit sees.
func (u *Unit) HostPath(path string) string {
	for _, target := range slices.Backward(slices.Sorted(maps.Keys(u.Binds))) {
		if below(target, path) {
			return join(u.Binds[target], relative(target, path))
		}
	}
	return path
}

// OwnPath is the reverse of HostPath.
func (u *Unit) OwnPath(path string) string {
	for _, target := range slices.Sorted(maps.Keys(u.Binds)) {
		if source := u.Binds[target]; below(source, path) {
			return join(target, relative(source, path))
		}
	}
	return path
}
