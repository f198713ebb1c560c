package systemd

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// systemd knows the dependencies of the loaded units only, and unloads a unit that is not in use. The others are found in their files.

var (
	startingSettings = words("Wants Requires BindsTo Upholds OnFailure OnSuccess")
	dependencyDir    = regexp.MustCompile(`^(.+)\.(wants|requires|upholds)$`)
	instanceName     = regexp.MustCompile(`@.*\.`)
	triggerName      = regexp.MustCompile(`\.(socket|timer|path)$`)
)

// An installedUnit is one unit file, drop-in or dependency link.
type installedUnit struct {
	name     string
	starts   []string // may contain specifiers
	triggers string   // the unit that Unit= or Service= names
	user     string
	data     []string // the directories of its dataSettings
}

type installedUnits []installedUnit

func readInstalledUnits(ctx context.Context) (all installedUnits, err error) {
	dirs, err := Systemctl(ctx, "show", "--property=UnitPath", "--value")
	if err != nil {
		return nil, err
	}
	for dir := range strings.FieldsSeq(dirs) {
		files, _ := filepath.Glob(dir + "/*.*") // the patterns are valid
		inner, _ := filepath.Glob(dir + "/*.*/*")
		for _, path := range append(files, inner...) {
			name, _, nested := strings.Cut(strings.TrimPrefix(path, dir+"/"), "/")
			if m := dependencyDir.FindStringSubmatch(name); m != nil {
				if nested && !bootTargets[m[1]] {
					all = append(all, installedUnit{name: m[1], starts: []string{filepath.Base(path)}})
				}
				continue
			}
			u := installedUnit{name: strings.TrimSuffix(name, ".d")}
			if err := procfs.UnlessGone(u.read(path)); err != nil {
				return nil, err
			}
			all = append(all, u)
		}
	}
	return all, nil
}

func (u *installedUnit) read(path string) error {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return err
	}
	text, err := os.ReadFile(path)
	for _, s := range parseSettings(string(text)) {
		switch {
		case s.key == "User":
			u.user = s.value
		case slices.Contains(dataSettings, s.key):
			u.data = append(u.data, properties{s.key: s.value}.directories(s.key)...)
		case s.section == "Unit" && startingSettings[s.key]:
			u.starts = append(u.starts, strings.Fields(s.value)...)
		case s.key == "Unit" || s.key == "Service":
			u.triggers = s.value
		}
	}
	return err
}

// starters returns the units with a dependency that starts a unit with one of the names.
func (all installedUnits) starters(names ...string) (found []string) {
	mentions := func(word string) bool {
		return slices.ContainsFunc(names, func(name string) bool {
			return name == word || strings.Contains(word, "%") && templateOf(name) == templateOf(word)
		})
	}
	for _, u := range all {
		if slices.ContainsFunc(u.starts, mentions) {
			found = appendNew(found, u.name)
		}
	}
	return found
}

func templateOf(unit string) string { return instanceName.ReplaceAllString(unit, "@.") }

// triggersOf returns the socket, timer and path units that may start a service.
func (all installedUnits) triggersOf(service properties) []string {
	found, names := service.related("TriggeredBy"), strings.Fields(service["Names"])
	for _, u := range all {
		if suffix := triggerName.FindString(u.name); suffix != "" {
			if slices.Contains(names, u.triggers) && !strings.Contains(u.name, "@.") {
				found = appendNew(found, u.name)
			}
			for _, name := range names {
				if namesake := strings.TrimSuffix(name, ".service") + suffix; u.name == namesake || u.name == templateOf(namesake) {
					found = appendNew(found, namesake)
				}
			}
		}
	}
	return found
}
