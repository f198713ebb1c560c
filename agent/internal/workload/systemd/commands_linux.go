package systemd

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// findFiles lists the programs and configuration files that a later start, reload or stop needs. Those that are open migrate.
func (d *description) findFiles(context.Context) error {
	paths := slices.DeleteFunc(d.unit.namedPaths(), func(path string) bool { return path == d.unit["PIDFile"] })
	paths = appendNew(paths, d.unit.environmentFiles()...)
	for _, setting := range []string{"ExecCondition", "ExecStartPre", "ExecStartPost", "ExecReload", "ExecStop", "ExecStopPost"} {
		for line := range strings.Lines(d.unit[setting]) {
			if m := execPath.FindStringSubmatch(line); m != nil && strings.Contains(line, "ignore_errors=no") {
				paths = appendNew(paths, m[1])
			}
		}
	}
	program, err := procfs.Process{PID: d.PID}.Link("exe")
	for _, path := range paths {
		resolved, _ := filepath.EvalSymlinks(path) // one that the source lacks is not needed
		info, statErr := os.Stat(resolved)
		if statErr == nil && info.Mode().IsRegular() && sandbox.Below("/etc", resolved) && info.ModTime().UnixNano() >= d.unit.since()+int64(time.Second) {
			d.Warn(migrate.CodeLost, "make sure that the destination has the change", "%s has changed since %s started, and configuration does not migrate", path, d.Name)
		}
		skipped := []string{"/proc", "/sys", "/run", "/tmp", "/var/tmp", "/var/log", "/dev"}
		if statErr == nil && info.Mode().IsRegular() && !within(skipped, resolved) && !d.procs.open[resolved] && resolved != program && !d.plan.Accounts(resolved) && !d.options.Accepts(migrate.CodeFileMissing) {
			d.spec.Files = append(d.spec.Files, path)
		}
	}
	return err
}

func checkFiles(unit string, paths []string) error {
	missing := slices.DeleteFunc(slices.Clone(paths), command.Exists)
	if len(missing) == 0 {
		return nil
	}
	return &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeFileMissing, migrate.OrAccept("install them there", migrate.CodeFileMissing),
		"the commands of %s need files that the destination lacks: %s", unit, migrate.Clip(strings.Join(missing, ", "), 300))}
}
