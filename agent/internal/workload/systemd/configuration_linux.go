package systemd

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/conffiles"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
)

// Configuration does not migrate, and hosts may differ in it on purpose. The service gets the destination's at its next reload.

func (p properties) environmentFiles() (paths []string) {
	for line := range strings.Lines(p["EnvironmentFiles"]) {
		path, _, _ := strings.Cut(line, " (ignore_errors=")
		paths = appendNew(paths, path)
	}
	return paths
}

func (d *description) readConfiguration(context.Context) error {
	given, err := d.givenPaths()
	if err != nil {
		return err
	}
	d.spec.ConfigRoots = appendNew(conffiles.Roots(d.Name, given), d.unit.environmentFiles()...)
	d.configuration, err = conffiles.Read(d.spec.ConfigRoots...)
	return err
}

// noteConfiguration leaves out the files that are carried.
func (d *description) noteConfiguration(context.Context) error {
	d.spec.Config = make(map[string]string)
	for path, settings := range d.configuration {
		if !d.plan.Accounts(path) && sandbox.Below("/etc", path) {
			d.spec.Config[path] = checksum(settings)
		}
	}
	return nil
}

func checksum(settings string) string { return fmt.Sprintf("%.4x", sha256.Sum256([]byte(settings))) }

// compareConfiguration names the files that differ on this host.
func compareConfiguration(unit string, spec *unitSpec) ([]migrate.Finding, error) {
	paths := slices.Sorted(maps.Keys(spec.Config))
	here, err := conffiles.Read(paths...)
	paths = slices.DeleteFunc(paths, func(path string) bool { return checksum(here[path]) == spec.Config[path] })
	if err != nil || len(paths) == 0 {
		return nil, err
	}
	return []migrate.Finding{migrate.Findingf(migrate.CodeFileDiffers, "unless that is intended, copy them there, or carry them with --carry-directory",
		"the destination's configuration applies when %s next reads it, and these files are missing or different there: %s", unit, migrate.Clip(strings.Join(paths, ", "), 300))}, nil
}
