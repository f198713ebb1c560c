package systemd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/conffiles"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A service that derives a path or a setting from its host's name or machine ID looks elsewhere after a restart on the
// destination. A UTS namespace would not help: the service's control programs run outside it, and the old name resolves
// to the old host. So the source lists the evidence, and the destination refuses unless its configuration pins the value.

const hostName, machineID = "host name", "machine ID"

// A dependence is one piece of evidence. It has at most one of Path, Unit and Declared.
type dependence struct {
	On, Value string // hostName or machineID, and the source's
	Evidence  string
	Path      string            `json:",omitempty"` // that ends in a name with the value
	Unit      string            `json:",omitempty"` // a unit file with a specifier
	Declared  *storage.HostName `json:",omitempty"`
	Pinned    string            `json:",omitempty"` // the source's declared setting
	FullName  string            `json:",omitempty"` // of the source, with Unit
	Pretty    bool              `json:",omitempty"` // Unit has %q, whose value is free text
}

// identity returns the host's name, up to its first dot, and its machine ID.
func identity() (map[string]string, error) {
	name, err1 := os.Hostname()
	id, err2 := os.ReadFile("/etc/machine-id")
	name, _, _ = strings.Cut(name, ".")
	return map[string]string{hostName: name, machineID: strings.TrimSpace(string(id))}, errors.Join(err1, procfs.UnlessGone(err2))
}

func wholeWord(word string) *regexp.Regexp {
	return regexp.MustCompile(`(?i)(^|[^a-z0-9])` + regexp.QuoteMeta(word) + `($|[^a-z0-9])`)
}

// isDistinctive reports a use of a name that is no coincidence, as it may be on a host named db or mail.
func isDistinctive(name, text string) bool {
	return strings.ContainsAny(name, "-0123456789") || strings.Contains(text, "@"+name)
}

var (
	specifiers = map[string]*regexp.Regexp{hostName: regexp.MustCompile(`(^|[^%])%[Hlq]`), machineID: regexp.MustCompile(`(^|[^%])%m`)}
	prettyName = regexp.MustCompile(`(^|[^%])%q`)
	// displayed matches the values that only show the name: sentences, and variables that a shell or HAProxy exports unasked.
	// Any other variable counts, since a start script may have derived it. quoted finds such values in a setting.
	displayed = regexp.MustCompile(`^(HOSTNAME|HAPROXY_LOCALPEER)=|\s`)
	quoted    = regexp.MustCompile(`\bHOSTNAME=%H|^(\w+=)?("[^"]* [^"]*"|'[^']* [^']*')$`)
	// incidental matches the files that no later start looks for: logs, PID and lock files, and messages in a Maildir.
	incidental = regexp.MustCompile(`^/(var/log|proc|sys|dev|tmp|usr|etc|run)/|\.(log|err|pid|lock)\b|/\d{9,}\.[^/]*$|\(deleted\)$`)
)

func (d *description) findDependences(context.Context) error {
	if d.options.Accepts(migrate.CodeHostName) {
		return nil
	}
	own, err1 := identity()
	paths, err2 := d.usedPaths()
	given, err3 := d.givenWords()
	units, err4 := conffiles.Read(d.unit.files()...)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return err
	}
	for _, on := range []string{hostName, machineID} {
		base := dependence{On: on, Value: own[on]}
		if declared := d.traits.HostName; declared != nil && on == hostName {
			base.Declared, base.Evidence = declared, declared.Why
			base.Pinned, err1 = pinnedBy(declared)
			d.spec.Dependences = append(d.spec.Dependences, base)
		} else if base.Value != "" {
			d.spec.Dependences = slices.Concat(d.spec.Dependences, base.inUnits(units), base.inUse(d.Name, given, paths))
		}
	}
	return err1
}

// usedPaths returns the open files, and the top of the carried directories.
func (d *description) usedPaths() (paths []string, err error) {
	const depth, most = 2, 5000
	paths = slices.Concat(d.procs.cwds, slices.Sorted(maps.Keys(d.procs.open)))
	for _, place := range d.plan.Of(migrate.DataCarried) {
		for _, top := range place.Paths() {
			end := len(paths) + most
			err = errors.Join(err, walk(top, depth, func(path string, e fs.DirEntry) error {
				if e.IsDir() && strings.Count(path[len(top):], "/") < depth { // it counts through its entries
					return nil
				}
				if paths = append(paths, path); len(paths) > end {
					return fs.SkipAll
				}
				return nil
			}))
		}
	}
	return paths, err
}

func (e dependence) inUnits(units conffiles.Files) (all []dependence) {
	for _, path := range slices.Sorted(maps.Keys(units)) {
		for _, s := range parseSettings(units[path]) {
			if s.section == "Service" && s.key != "SyslogIdentifier" && specifiers[e.On].MatchString(quoted.ReplaceAllString(s.value, "")) {
				e.Unit, e.Evidence = path, fmt.Sprintf("its %s= has the specifier %s", s.key, "%"+strings.SplitN(specifiers[e.On].FindString(s.value), "%", 2)[1])
				e.Pretty = e.On == hostName && prettyName.MatchString(units[path])
				e.FullName, _ = os.Hostname() // identity has read it
				all = append(all, e)
				break
			}
		}
	}
	return all
}

func (e dependence) inUse(unit string, given, paths []string) (all []dependence) {
	const most = 20
	word := wholeWord(e.Value)
	if word.MatchString(unit) || e.Value == "localhost" {
		return nil
	}
	for _, text := range given {
		if word.MatchString(text) && isDistinctive(e.Value, text) && !displayed.MatchString(text) && !incidental.MatchString(text) {
			e.Evidence = "its arguments or environment contain it" // they may hold secrets too
			all = appendNew(all, e)
		}
	}
	for _, path := range paths {
		if len(all) < most && filepath.IsAbs(path) && word.MatchString(path) && !incidental.MatchString(path) {
			for e.Path = path; word.MatchString(filepath.Dir(e.Path)); {
				e.Path = filepath.Dir(e.Path)
			}
			e.Evidence = "it uses " + e.Path
			all = appendNew(all, e)
		}
	}
	return all
}

// pinnedBy returns this host's declared setting without spaces, or "".
func pinnedBy(declared *storage.HostName) (string, error) {
	setting, err1 := regexp.Compile("(?m)" + declared.Setting)
	files, err2 := conffiles.Read(declared.File)
	if err := errors.Join(err1, err2); err != nil {
		return "", err
	}
	return strings.Join(strings.Fields(strings.Join(setting.FindAllString(files.Text(), -1), " ")), ""), nil
}

// checkDependences refuses a service that would derive other values on this host.
func (p properties) checkDependences(spec *unitSpec) error {
	if len(spec.Dependences) == 0 {
		return nil
	}
	own, err1 := identity()
	files, err2 := conffiles.Read(append(p.files(), spec.ConfigRoots...)...)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	var errs []error
	reported, settings := make(map[string]bool), files.Text()
	for _, e := range spec.Dependences {
		hint, err := e.remedy(own[e.On], settings)
		if err == nil && hint != "" && (!reported[e.On] || e.Unit != "") {
			reported[e.On], err = true, &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeHostName, migrate.OrAccept(hint, migrate.CodeHostName),
				"%s depends on the %s, which is %s on the source and %s on the destination: %s", p["Id"], e.On, e.Value, own[e.On], e.Evidence)}
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

var plainName = regexp.MustCompile(`^[\w-]+$`)

// remedy says how to pin the value. It returns "" if that is unnecessary on a host with this value and these settings.
func (e dependence) remedy(here, settings string) (string, error) {
	const run = "to pin it, run on both hosts `%s`"
	switch {
	case e.Declared != nil:
		pinned, err := pinnedBy(e.Declared)
		switch {
		case err != nil || pinned == e.Pinned && (pinned != "" || here == e.Value):
			return "", err
		case pinned != "" || e.Pinned != "":
			return "make the settings that pin it the same in " + e.Declared.File + " on both hosts", nil
		case plainName.MatchString(e.Value):
			return fmt.Sprintf(run, strings.ReplaceAll(e.Declared.Pin, "{name}", e.Value)), nil
		}
	case here == e.Value:
		return "", nil
	case e.Pretty:
		return "to pin it, replace each %q, %H and %l in " + e.Unit + " by the source's value on both hosts", nil
	case e.Unit != "":
		return fmt.Sprintf(run, e.replaceSpecifiers()), nil
	case wholeWord(e.Value).MatchString(settings):
		return "", nil
	case e.Path != "":
		twin := wholeWord(e.Value).ReplaceAllString(e.Path, "${1}"+here+"${2}")
		if !command.Exists(twin) && (command.Exists(e.Path) || !isDistinctive(e.Value, e.Path)) {
			return "", nil
		}
	}
	return fmt.Sprintf("to pin it, set %s literally in the service's configuration or unit on both hosts", e.Value), nil
}

// replaceSpecifiers returns the command that writes the source's values into a unit file, or into a copy that overrides a package's.
func (e dependence) replaceSpecifiers() string {
	plain := func(value string) string { return regexp.MustCompile(`[^\w.-]`).ReplaceAllString(value, "") }
	script := "'s/%m/" + plain(e.Value) + "/g'"
	if e.On == hostName {
		script = "'s/%H/" + plain(e.FullName) + "/g; s/%l/" + plain(e.Value) + "/g'"
	}
	own, prepare := filepath.Join(persistentDir, filepath.Base(e.Unit)), ""
	if dir := filepath.Base(filepath.Dir(e.Unit)); strings.HasSuffix(dir, ".d") {
		own = filepath.Join(persistentDir, dir, filepath.Base(e.Unit))
	}
	if own != e.Unit {
		prepare = fmt.Sprintf("install -D -m 644 %s %s && ", migrate.ShellQuote(e.Unit), migrate.ShellQuote(own))
	}
	return fmt.Sprintf("%ssed -i %s %s && systemctl daemon-reload", prepare, script, migrate.ShellQuote(own))
}
