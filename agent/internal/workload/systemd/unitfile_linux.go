package systemd

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
)

// files returns a unit's file and its drop-ins, except for those of Pagurus.
func (p properties) files() []string {
	dropIns := slices.DeleteFunc(strings.Fields(p["DropInPaths"]), func(path string) bool {
		return filepath.Base(path) == dropInName || filepath.Base(path) == fenceName
	})
	return append([]string{p["FragmentPath"]}, dropIns...)
}

func (p properties) digest() (string, error) { return command.Digest(p.files()...) }

// A setting is one assignment in a unit file.
type setting struct{ section, key, value string }

// settings returns the assignments of a unit in the order in which systemd applies them.
func (p properties) settings() (all []setting, err error) {
	for _, path := range p.files() {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		all = append(all, parseSettings(string(text))...)
	}
	return all, nil
}

// parseSettings follows systemd.syntax(7). go-systemd's parser does not: it continues
// a comment that ends in a backslash, and gives up at a long line.
func parseSettings(text string) (all []setting) {
	var section, pending string
	for line := range strings.Lines(strings.TrimPrefix(text, "\ufeff") + "\n\n") {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "#") || strings.HasPrefix(line, ";") {
			continue
		}
		if backslashes := len(line) - len(strings.TrimRight(line, `\`)); backslashes%2 == 1 {
			pending += line[:len(line)-1] + " "
			continue
		}
		line, pending = strings.TrimSpace(pending+line), ""
		if strings.HasPrefix(line, "[") && strings.HasSuffix(line, "]") {
			section = line[1 : len(line)-1]
		} else if key, value, ok := strings.Cut(line, "="); ok {
			all = append(all, setting{section, strings.TrimSpace(key), strings.TrimSpace(value)})
		}
	}
	return all
}
