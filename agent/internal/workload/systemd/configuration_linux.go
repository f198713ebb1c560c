package systemd

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/conffiles"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/basesystem"
	"github.com/pagurus-project/pagurus/internal/fhs"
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

// noteConfiguration leaves out the files that are carried, or that the operator leaves.
func (d *description) noteConfiguration(context.Context) error {
	d.spec.Config, d.spec.SameKeys = make(map[string]string), !d.options.Accepts(migrate.CodeFileDiffers) && !basesystem.IsService(d.Name)
	for path, settings := range d.configuration {
		left := slices.ContainsFunc(d.plan.Answers.Leave, func(dir string) bool { return dir == "/" || sandbox.Below(dir, path) })
		if !d.plan.Accounts(path) && sandbox.Below("/etc", path) && !fhs.DescribesHost(path) && !left {
			d.spec.Config[path] = checksum(settings)
		}
	}
	return nil
}

func checksum(settings string) string { return fmt.Sprintf("%.4x", sha256.Sum256([]byte(settings))) }

// differingFiles returns the configuration files that are missing or different on this host.
func (s *unitSpec) differingFiles() ([]string, error) {
	paths := slices.Sorted(maps.Keys(s.Config))
	here, err := conffiles.Read(paths...)
	return slices.DeleteFunc(paths, func(path string) bool { return checksum(here[path]) == s.Config[path] }), err
}

// checkKeys refuses other keys, with which the control program is locked out or the data cannot be decrypted. A key
// is carried with its directory, which has its certificate.
func checkKeys(unit string, spec *unitSpec) error {
	if !spec.SameKeys {
		return nil
	}
	paths, err := spec.differingFiles()
	if err != nil {
		return err
	}
	for _, path := range slices.DeleteFunc(paths, func(path string) bool { return !conffiles.IsKey(path) }) {
		dir := filepath.Dir(path)
		if !within(spec.ConfigRoots, dir) {
			dir = path
		}
		hint := fmt.Sprintf("add %s and %s; if each host has its own on purpose, add %s", migrate.CarryDirectoryFlag(dir), migrate.SetAsideFlag, migrate.LeaveDirectoryFlag(dir))
		err = errors.Join(err, &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeFileDiffers, hint, "the key %s of %s is missing or different on the destination", path, unit)})
	}
	return err
}

func compareConfiguration(unit string, spec *unitSpec) ([]migrate.Finding, error) {
	paths, err := spec.differingFiles()
	if err != nil || len(paths) == 0 {
		return nil, err
	}
	return []migrate.Finding{migrate.Findingf(migrate.CodeFileDiffers, "unless that is intended, copy them there, or carry them with --carry-directory",
		"the destination's configuration applies when %s next reads it, and these files are missing or different there: %s", unit, migrate.Clip(strings.Join(paths, ", "), 300))}, nil
}
