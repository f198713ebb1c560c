package kind

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/replace"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/sharedfs"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
	"github.com/pagurus-project/pagurus/migrate/rights"
)

// A Check is the destination's look at an inventory.
type Check struct {
	*Findings
	Ctx     context.Context
	Host    image.Host // this one
	Source  image.Host
	Consent migrate.Consent
	Image   *image.Image
	Digests *Digests
	// IgnoreCPUFeatures is as in migrate.Options.
	IgnoreCPUFeatures []string
	// Carry says what may go along, and Lacking lists what does, as this host lacks it.
	Carry        migrate.CarryFiles
	Lacking      []*image.File
	Storage      Storage
	LackingIndex map[string]int // places among them, by path
	LackingLogs  []string       // of others, which this host lacks, too
	Rights       *rights.Limit  // of the migration
	// Provided are the sockets that the manager has opened here, by [systemd.NameOf].
	Provided map[string]int
	// Seen remembers what was looked at; nil: nobody opens it later.
	Seen *Seen
	// Frozen says that the process stands still: what is different here has not
	// become so at the source, too, since it was looked at.
	Frozen bool
}

// Storage is what the destination knows about the local data of one migration.
type Storage struct {
	Report      *datadir.Report  // nil: the source is of an older release
	Directories []string         // that the user asked to carry
	Stale       *stale.Index     // copies that earlier migrations left here
	Proofs      *sharedfs.Proofs // nil: the source cannot answer probes
	Own         []int            // processes of this host that belong to the migration
	// Borrowed reports the paths in image.Workload.Borrowed. It may be nil.
	Borrowed func(path string) bool
	// SetAside is the migration's ID if this host's own data is set aside, and otherwise empty.
	SetAside string
	Rekeys   bool // as in the Report

	// Results of a check:
	AsideFiles []string         // single files that are set aside
	Trees      []*replace.Guard // the directories that are carried, as they are not shared
	Logs       []string         // append-only logs that are carried without a flag
	Appends    []string         // logs that this host has too, and that the tree continues
	Replaces   bool             // some carried file or directory exists here
}

// Mirrors reports a path in one of the trees.
func (s *Storage) Mirrors(path string) bool {
	return slices.ContainsFunc(s.Trees, func(g *replace.Guard) bool { return datadir.Contains(g.Path, path) })
}

// CheckUsers reports the first thread of an image that is of another user than those that a migration is limited to, or has rights
// of root. The source does not stop such a process.
func (f *Findings) CheckUsers(m *image.Image, o migrate.Options) {
	for i := range m.Processes {
		p := &m.Processes[i]
		for j := range p.Threads {
			c := &p.Threads[j].Credentials
			if blocker, is := o.Forbids(p.PID, c.UIDs[:]); is {
				f.Blockers = append(f.Blockers, blocker)
				return
			}
			if o.Unprivileged() && (c.Permitted|c.Inherit != 0 || slices.Contains(c.GIDs[:], 0) || slices.Contains(c.Groups, 0)) {
				f.Blockers = append(f.Blockers, migrate.Findingf(migrate.CodeNotAllowed, migrate.HintUnlimited, "process %d has capabilities or is in the root group", p.PID))
				return
			}
		}
	}
}

// MayOpen reports, as a blocker, too, whether a path is not closed to the user of a limit.
func (c *Check) MayOpen(path string, flags int) bool {
	if c.Rights == nil {
		return true
	}
	fd, err := c.Rights.Find("/", path, 0, flags)
	if err == nil {
		unix.Close(fd)
	}
	if errors.Is(err, rights.ErrNotHis) {
		c.Block(migrate.CodeNotAllowed, migrate.HintUnlimited, "%s: %v there", path, rights.ErrNotHis)
	}
	return !errors.Is(err, rights.ErrNotHis)
}

// Unsupported records that a process, thread or file uses a setting that this kernel lacks.
func (c *Check) Unsupported(holder, setting string) {
	c.Block(migrate.CodeKernelFeature, "choose a host whose kernel is as new as the source's, or restart the program without this setting",
		"%s uses %s, which the destination's kernel (%s) does not support", holder, setting, c.Host.Kernel)
}
