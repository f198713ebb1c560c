package storage

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
)

// Traits are what a declaration says about a unit besides its data.
type Traits struct {
	HostName *HostName `toml:"host_name"`
	// Reconnects are the TCP ports and socket paths of local servers whose copies on the destination serve it equally well.
	Reconnects []string `toml:"reconnects"`
	// With are services that share its databases. Those that run must migrate with it.
	With []string `toml:"with"`
}

// HostName declares that a unit depends on the name of its host, unless a setting pins it.
type HostName struct {
	Why     string `toml:"why"`
	File    string `toml:"file"`
	Setting string `toml:"setting"` // a regular expression
	Pin     string `toml:"pin"`     // a shell command, with {name} for the source's
}

func (t *Traits) validate() error {
	for _, server := range t.Reconnects {
		if _, err := strconv.ParseUint(server, 10, 16); err != nil && !filepath.IsAbs(server) {
			return fmt.Errorf("reconnects %q must be a port or an absolute path", server)
		}
	}
	h := t.HostName
	if h == nil {
		return nil
	}
	if h.Why == "" || h.Setting == "" || h.Pin == "" || !filepath.IsAbs(h.File) {
		return errors.New("host_name needs why, setting, pin and an absolute file")
	}
	_, err := regexp.Compile(h.Setting)
	return err
}

// TraitsOf combines the declarations of a workload. It has none if a file is invalid, which [Make] reports.
func TraitsOf(dir, label string) (t Traits) {
	all, err := readDeclarations(dir)
	for _, d := range all {
		if err == nil && d.appliesTo(label) {
			t.HostName, t.Reconnects, t.With = cmp.Or(d.HostName, t.HostName), append(t.Reconnects, d.Reconnects...), append(t.With, d.With...)
		}
	}
	return t
}
