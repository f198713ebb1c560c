package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// The patterns in this file affect presentation only. A finding that does not
// match them, such as one from another agent version, is printed in full.
var (
	// instanceNumber matches the numbers that distinguish instances of one
	// problem. Paths, IP addresses and ports are left alone because each of
	// them may need a separate fix.
	instanceNumber = regexp.MustCompile(`\b(descriptor|fd|process|thread) \d+\b|\b(at) 0x[0-9a-f]+\b|(:)\[\d+\]`)
	// instanceName matches the paths and the ports of clients. Findings that differ in them have one cause if one flag resolves both.
	instanceName = regexp.MustCompile(`/[^\s,;:()]+|:[3-6]\d{4}\b|\(\d+,`)
	// anonInode matches the kernel's name for an object such as an io_uring.
	anonInode = regexp.MustCompile(`anon_inode:\[?[\w-]+`)
)

// A findingGroup is one finding and the number of others with the same cause.
type findingGroup struct {
	first migrate.Finding
	more  int
	paths []string // of the first few others
}

var firstPath = regexp.MustCompile(`/[^\s,;:()]+`)

func (g *findingGroup) add(f migrate.Finding) {
	const most = 3
	path := firstPath.FindString(f.Detail)
	if g.more++; path != firstPath.FindString(g.first.Detail) && len(g.paths) < most && !slices.Contains(g.paths, path) {
		g.paths = append(g.paths, path)
	}
}

func (g findingGroup) String() string {
	f := g.first
	if len(g.paths) > 0 {
		f.Detail += fmt.Sprintf(" [and %d more with the same cause, such as %s]", g.more, strings.Join(g.paths, ", "))
	} else if g.more > 0 {
		f.Detail += fmt.Sprintf(" [and %d more with the same cause]", g.more)
	}
	return oneLine(f.String())
}

// groupFindings merges findings that have the same cause, in order of first
// appearance. Mappings of a kernel object count towards its descriptor, whose
// finding has the more specific hint.
func groupFindings(findings []migrate.Finding) []findingGroup {
	descriptors := make(map[string]migrate.Finding)
	for _, f := range findings {
		object := anonInode.FindString(f.Detail)
		if _, seen := descriptors[object]; !seen && object != "" && f.Code == migrate.CodeDescriptor {
			descriptors[object] = f
		}
	}
	var groups []findingGroup
	index := make(map[migrate.Finding]int)
	for _, f := range findings {
		if descriptor, ok := descriptors[anonInode.FindString(f.Detail)]; ok && f.Code == migrate.CodeMapping {
			f = descriptor
		}
		cause := migrate.Finding{Code: f.Code, Hint: f.Hint, Detail: instanceNumber.ReplaceAllString(f.Detail, "$1$2$3")}
		if flags := remedyOf(f.Hint); len(flags) > 0 {
			cause.Hint, cause.Detail = strings.Join(flags, " "), instanceName.ReplaceAllString(cause.Detail, "")
		}
		if i, seen := index[cause]; seen {
			groups[i].add(f)
			continue
		}
		index[cause] = len(groups)
		groups = append(groups, findingGroup{first: f})
	}
	return groups
}

// findingLines returns one line per cause, or one per finding if all is set.
func findingLines(findings []migrate.Finding, all bool) (lines []string) {
	if all {
		for _, f := range findings {
			lines = append(lines, oneLine(f.String()))
		}
		return lines
	}
	for _, g := range groupFindings(findings) {
		lines = append(lines, g.String())
	}
	return lines
}

// formatBlockers formats blockers as the tail of an error message.
func formatBlockers(blockers []migrate.Finding, all bool) string {
	lines := findingLines(blockers, all)
	if len(blockers) == 1 {
		return lines[0]
	}
	heading := plural(len(blockers), "blocker")
	if len(lines) < len(blockers) {
		heading += fmt.Sprintf(" with %s (--json lists each one)", plural(len(lines), "cause"))
	}
	return heading + "\n  " + strings.Join(lines, "\n  ")
}
