package storage

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
)

// A Filter selects the host's own files inside a place that is compared. Logs and data that was set aside always count as such.
type Filter struct {
	Names    []string // patterns of file names
	Packages bool     // unmodified files of dpkg's packages
}

// A matcher applies a Filter.
type matcher struct {
	names    map[string]bool
	patterns []string
	packaged map[string]installTimes // by directory
}

// installTimes says when each package file of a directory was installed.
type installTimes map[string]int64

func newWalker(f Filter) (w *walker, err error) {
	m := &matcher{names: make(map[string]bool)}
	for _, name := range f.Names {
		if m.names[name] = true; strings.ContainsAny(name, `*?[\`) {
			m.patterns = append(m.patterns, name)
		}
	}
	if f.Packages {
		m.packaged, err = packages.files()
	}
	return &walker{filter: m}, err
}

// logName excludes the numbered segments in which databases and queues keep their records.
var logName = regexp.MustCompile(`(^|[^0-9])[0-9]{0,4}\.log([.-][0-9][\w.-]*)?$`)

// isLog also excludes the transaction logs of Dovecot's indexes.
func isLog(name string) bool {
	return strings.Contains(name, ".log") && (name[0] < '0' || name[0] > '9') && logName.MatchString(name) && !strings.Contains(name, ".index.log")
}

func (m *matcher) omitsName(name string) bool {
	for _, pattern := range m.patterns {
		if matches, _ := filepath.Match(pattern, name); matches { // declarations are validated
			return true
		}
	}
	return m.names[name] || isLog(name) || strings.Contains(name, fhs.AsideInfix)
}

// in returns the function that reports the omitted entries of a directory.
func (m *matcher) in(dir string) func(name string, st *unix.Stat_t) bool {
	times := m.packaged[dir]
	return func(name string, st *unix.Stat_t) bool {
		installed, packaged := times[name]
		return packaged && !isDir(st) && st.Mtim.Nano() <= installed || m.omitsName(name)
	}
}

// A packageCache has the files that dpkg has installed outside the system's directories.
type packageCache struct {
	dir string

	mu      sync.Mutex
	changed time.Time
	known   map[string]installTimes
}

var packages = &packageCache{dir: "/var/lib/dpkg/info"}

func (c *packageCache) files() (map[string]installTimes, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	dir, err := os.Stat(c.dir)
	if err != nil || dir.ModTime().Equal(c.changed) {
		return c.known, unlessVanished(err)
	}
	lists, _ := filepath.Glob(c.dir + "/*.list") // the files of a list that is missed are compared
	known := make(map[string]installTimes)
	for _, list := range lists {
		info, err1 := os.Stat(list)
		text, err2 := os.ReadFile(list)
		if err1 != nil || err2 != nil {
			continue
		}
		for line := range strings.Lines(string(text)) {
			if !within([]string{"/usr/share", "/usr/lib", "/usr/include", "/usr/src", "/usr/bin", "/lib"}, line) {
				path := strings.Clone(strings.TrimSuffix(line, "\n"))
				parent := filepath.Dir(path)
				if known[parent] == nil {
					known[parent] = make(installTimes)
				}
				known[parent][filepath.Base(path)] = info.ModTime().UnixNano()
			}
		}
	}
	c.changed, c.known = dir.ModTime(), known
	return known, nil
}
