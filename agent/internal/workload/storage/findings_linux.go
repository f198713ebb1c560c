package storage

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/migrate"
)

// maxFindings is the number of places that a refusal names. The table has all.
const maxFindings = 20

func (p *planner) warn(hint, format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := migrate.Findingf(migrate.CodeLost, hint, format, args...); len(p.Warnings) < maxFindings && !slices.Contains(p.Warnings, f) {
		p.Warnings = append(p.Warnings, f)
	}
}

func (p *planner) warnOfLog(path string) {
	if p.Compared {
		p.warn("if it holds data, add "+migrate.CarryDirectoryFlag(path), "%s is taken for a log, and stays", path)
	}
}

func (p *planner) warnOfMissing(left []string) {
	for _, path := range left {
		if _, err := os.Lstat(path); vanished(err) {
			p.warn("check its spelling", "%s names nothing on the source", migrate.LeaveDirectoryFlag(path))
		}
	}
}

func (p *planner) block(code migrate.Code, hint, format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := migrate.Findingf(code, hint, format, args...); !slices.Contains(p.Blockers, f) {
		p.Blockers = append(p.Blockers, f)
	}
}

// report adds the findings about a place that was compared.
func (p *planner) report(place *Place) {
	switch {
	case place.Class != migrate.DataUndecided:
		if place.Ours.Files == 0 && len(p.request.Units) > 0 && !place.Flat && place.Only == nil && slices.ContainsFunc(p.Open, func(path string) bool { return below(place.Path, path) }) {
			p.Warnings = append(p.Warnings, migrate.Findingf(migrate.CodeCarried, "add "+migrate.CarryDirectoryFlag(place.Path),
				"%s has all files in %v open; once it closes one, that blocks the migration", p.Name, place))
		} else if place.Ours.Log != "" {
			p.warnOfLog(place.Ours.Log)
		}
	case p.request.Options.Accepts(migrate.CodeLost), place.advisory:
		p.warn("if it holds data, add "+migrate.CarryDirectoryFlag(place.Paths()[0]), "%v stays on the source, although %s", place, place.Reason)
		place.Class, place.Reason = migrate.DataStays, map[bool]string{true: "configuration", false: "the loss is accepted"}[place.advisory]
	case len(p.Blockers) < maxFindings:
		p.block(migrate.CodeLost, p.remedy(place), "%s %s %v, and %s", p.Name, p.relation(place), place, place.Reason)
	}
}

func (p *planner) relation(place *Place) string {
	if place.configured {
		return "is configured to read"
	} else if len(p.request.Units) > 0 {
		return "can write to"
	}
	if at := slices.IndexFunc(p.request.Binds, func(b Bind) bool { return b.Source == place.Paths()[0] && b.Path != "" }); at >= 0 {
		return "mounts " + p.request.Binds[at].Path + " from"
	}
	return "uses"
}

// remedy returns the hint with the two commands that decide a place.
func (p *Plan) remedy(place *Place) string {
	carry, leave := []string{place.Path}, []string{place.Path}
	if files := place.differing; len(files) > 0 && (place.Flat || place.Only != nil) {
		if len(files) <= maxNamed || isImmovable(place.Path) {
			leave = files
		}
		if place.Only != nil {
			carry = leave
		}
	} else if place.Only != nil {
		carry, leave = place.Paths()[:1], place.Paths()[:1]
	}
	hint := fmt.Sprintf("if it stays, run `%s`", p.commandWith(convert.Each(leave, migrate.LeaveDirectoryFlag)...))
	if place.needed && (!place.Theirs.Exists || place.Only != nil && place.Theirs.Files == 0) {
		hint = strings.Replace(hint, "stays, run", "stays, create it on the destination and run", 1)
	}
	if flags := convert.Each(carry, migrate.CarryDirectoryFlag); !place.immovable {
		if place.Theirs.Files+place.Theirs.Dirs+place.Theirs.Omitted > 0 || place.Theirs.Exists && (place.Flat || place.Skip != nil) {
			flags = append(flags, migrate.SetAsideFlag)
		}
		if place.likelyOwner != "" {
			return fmt.Sprintf("it seems to belong to %s: %s; to carry it, run `%s`", place.likelyOwner, hint, p.commandWith(flags...))
		}
		hint = fmt.Sprintf("to carry it, run `%s`; %s", p.commandWith(flags...), hint)
	} else {
		hint = "make it the same on both hosts, or " + hint
	}
	return strings.TrimPrefix(place.obstacle+"; "+hint, "; ")
}

// commandWith puts flags before the hosts, which end the command.
func (p *Plan) commandWith(flags ...string) string {
	flags = slices.DeleteFunc(flags, func(flag string) bool { return strings.Contains(p.Command, " "+flag+" ") })
	at := strings.LastIndex(p.Command, " --from ")
	if at < 0 {
		at = strings.LastIndex(p.Command, " --to ")
	}
	return strings.Join(append([]string{p.Command[:at]}, flags...), " ") + p.Command[at:]
}

// Conflicts returns the blockers about the destination's own data in carried places. Call it once Volume is set.
func (p *Plan) Conflicts() (all []migrate.Finding) {
	for _, place := range p.Places {
		// The engine decides about a directory that it stages on request, because it may have records of an earlier release.
		if place.conflict == "" || place.Explicit && place.Volume == "" {
			continue
		}
		hint := fmt.Sprintf("to keep that data under another name, run `%s`; to use it instead of the source's, run `%s`",
			p.commandWith(migrate.SetAsideFlag), p.commandWith(convert.Each(place.Paths(), migrate.LeaveDirectoryFlag)...))
		if place.Explicit {
			hint, _, _ = strings.Cut(hint, "; to use it")
		}
		all = append(all, migrate.Findingf(migrate.CodeFileDiffers, hint, "the destination has data of its own in %v, which that of %s would replace: %s", place, p.Name, place.conflict))
	}
	return all
}
