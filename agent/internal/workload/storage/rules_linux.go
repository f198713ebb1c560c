package storage

import (
	"path/filepath"
	"regexp"
	"slices"

	"github.com/pagurus-project/pagurus/internal/fhs"
)

// A ruleKind says what holds for a path and for what lies below it, down to the next rule.
type ruleKind int

const (
	inReach      ruleKind = iota
	usersOnly             // root's privileges do not count here
	hostsOwn              // it stays, unless the workload names it
	declaredLeft          // it stays
	belongs               // it is carried, if it can be
	mustCarry             // the operator has asked for that
)

type rule struct {
	kind   ruleKind
	reason string
}

func (r rule) stays() bool   { return r.kind == hostsOwn || r.kind == declaredLeft }
func (r rule) carries() bool { return r.kind == belongs || r.kind == mustCarry }

// rules are by path. A later one replaces an earlier one for the same path.
type rules map[string]rule

func (all rules) set(kind ruleKind, reason string, paths ...string) {
	for _, path := range paths {
		all[path] = rule{kind, reason}
	}
}

// at returns the nearest rule at or above a path.
func (all rules) at(path string) rule {
	for ; ; path = filepath.Dir(path) {
		if r, ok := all[path]; ok || path == "/" {
			return r
		}
	}
}

// stayingIn returns the paths below a directory that stay.
func (all rules) stayingIn(dir string) (paths []string) {
	for path, r := range all {
		if r.stays() && path != dir && below(dir, path) {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	return paths
}

const reasonSystem = "the host's own"

// declare adds the rules of either the system's declarations or the others. base is for relative paths.
func (all rules) declare(declarations []declaration, system bool, base string) {
	for _, d := range declarations {
		switch reason := "declared in " + d.origin; {
		case d.System != system:
		case system:
			all.set(hostsOwn, reasonSystem, expand(base, d.Leave...)...)
		default:
			all.set(declaredLeft, reason, expand(base, d.Leave...)...)
			all.set(belongs, reason, expand(base, d.Carry...)...)
		}
	}
}

// answer adds the rules of the operator's answers.
func (p *planner) answer(all rules) {
	set := func(kind ruleKind, flag string, paths []string) {
		for _, path := range paths {
			if all.set(kind, flag, Resolve(path)); p.remembered[path] != "" {
				all.set(kind, "remembered in "+p.remembered[path], Resolve(path))
			}
		}
	}
	set(declaredLeft, "--leave-directory", p.Answers.Leave)
	set(mustCarry, "--carry-directory", p.Answers.Carry)
}

var (
	home    = regexp.MustCompile(`^/(root|home/[^/]+)(/\.config|/\.local|/\.local/share|/\.local/state)?$`)
	parents = []string{"/media", "/usr/local/share", "/usr/local/var", "/var/local", "/var/opt", "/var/www", "/var/lib/private", "/var/cache/private"}
)

// isCommon reports a directory that holds the files of unrelated programs. Its entries are separate places.
func isCommon(dir string) bool {
	return fhs.IsCommon(dir) || slices.Contains(parents, dir) || home.MatchString(dir)
}

// isImmovable reports a common directory that is never suggested for carrying.
func isImmovable(dir string) bool { return fhs.IsCommon(dir) && filepath.Dir(dir) != "/home" }
