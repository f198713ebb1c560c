package file

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/sqlite"
)

// Some programs remember a property of a file that no copy can have.

// ProblemRelease is why a database cannot migrate to or from release 630bfb39.
const ProblemRelease = "one of the agents is too old to tell SQLite"

// checkDatabase reports an SQLite database whose device or inode number changes.
func checkDatabase(c *kind.Check, f *image.File) {
	switch {
	case !f.Identity.ByNumber:
	case !c.Storage.Rekeys:
		RefuseSQLite(c.Findings, c.Consent, f.Path, ProblemRelease)
	case c.Storage.Report.Usage(f.Path).Foreign:
		RefuseSQLite(c.Findings, c.Consent, f.Path, sqlite.ProblemForeign)
	case !reported(c.Findings, Rekeyed(f.Path)):
		c.Warn(migrate.CodeCarried, "", "%s", Rekeyed(f.Path))
	}
}

// Rekeyed describes the edit of a database's record.
func Rekeyed(path string) string {
	return "SQLite's record of the device and inode numbers of " + path + " is updated in the migrated process's memory"
}

// reported finds a finding that another descriptor of the file has caused.
func reported(all *kind.Findings, prefix string) bool {
	matches := func(f migrate.Finding) bool { return strings.HasPrefix(f.Detail, prefix) }
	return slices.ContainsFunc(all.Blockers, matches) || slices.ContainsFunc(all.Warnings, matches)
}

// RefuseSQLite reports a database whose record cannot be updated; see package sqlite.
func RefuseSQLite(f *kind.Findings, accepted migrate.Consent, path, problem string) {
	if subject := "the SQLite database " + path + " "; !reported(f, subject) {
		f.BlockUnlessAs(accepted, migrate.CodeDatabase, migrate.CodeDegraded, "have the program close the database first",
			"%swould get a new device or inode number, and %s: SQLite then silently loses commits (WAL mode) or refuses to write (other modes)", subject, problem)
	}
}

// refuseLucene reports the copy of a lock file whose birth time Lucene compares before each write. No system call sets that time.
func refuseLucene(all *kind.Findings, accepted migrate.Consent, m *image.Image, f *image.File) {
	name, subject := filepath.Base(f.Path), "the lock file "+f.Path+" "
	if name != "write.lock" && name != "node.lock" || !f.Identity.Written || reported(all, subject) {
		return
	}
	for i := range m.Processes {
		if slices.ContainsFunc(m.Processes[i].Locks, func(l image.Lock) bool { return m.Files[l.File].Path == f.Path }) {
			all.BlockUnlessAs(accepted, migrate.CodeDatabase, migrate.CodeDegraded, "put the index on shared storage, or have the program close it first",
				"%swould get a new birth time, after which Lucene (Elasticsearch, OpenSearch, Solr) fails every write", subject)
			return
		}
	}
}

// CheckLockFiles is for the final image, because an index may have been opened since preflight.
func CheckLockFiles(d *kind.TreeDump, m *image.Image) {
	for i := range m.Files {
		if f := &m.Files[i]; f.Identity != nil && (f.Carried || borrows(d, f.Path)) {
			refuseLucene(d.Findings, d.Consent, m, f)
		}
	}
}
