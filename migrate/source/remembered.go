package source

import (
	"cmp"
	"os"
	"regexp"
	"slices"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
)

// WorkloadDirectories returns the directories that the user had carried when a container or unit arrived.
// dir is as in [Host.Keep]. A migration carries them again without being asked.
func WorkloadDirectories(dir string) ([]string, error) {
	return stale.LedgerIn(dir).Recall(stale.Workload)
}

// remembered are the directories that a migration carries only because they arrived with the process.
type remembered struct {
	dirs     []string
	warnings []migrate.Finding
}

// agentRoot matches the prefix by which a worker reaches the agent's files.
var agentRoot = regexp.MustCompile(`^/proc/\d+/root`)

// recallDirectories adds the remembered directories to the options.
func (h *Host) recallDirectories(c *Config) (r remembered, err error) {
	roots := append([]int{c.PID}, c.Options.With...)
	settled := c.Options.LeaveDirectories
	switch {
	case c.Checkpoint:
		return r, nil
	case h.config.Managed != nil:
		roots, settled = []int{stale.Workload}, slices.Concat(settled, h.config.Managed.Workload.Borrowed)
	}
	for _, pid := range roots {
		dirs, err := h.ledger.Recall(pid)
		if err != nil {
			return r, err
		}
		for _, dir := range dirs {
			if _, err := os.Lstat(dir); fsmeta.Vanished(err) || datadir.Enclosing(c.Options.CarryDirectories, dir) != "" {
				continue
			}
			if slices.ContainsFunc(settled, func(outer string) bool { return outer != "/" && datadir.Contains(outer, dir) }) {
				continue
			}
			entry, err := h.ledger.Path(pid)
			if err != nil {
				return r, err
			}
			c.Options.CarryDirectories = append(slices.Clip(c.Options.CarryDirectories), dir)
			c.Options.CarryFiles = cmp.Or(c.Options.CarryFiles, migrate.CarryMissing)
			r.dirs = append(r.dirs, dir)
			r.warnings = append(r.warnings, migrate.Findingf(migrate.CodeCarried, "to leave it behind, delete "+agentRoot.ReplaceAllString(entry, "")+" on the source",
				"directory %s arrived with the process and is carried again", dir))
		}
	}
	return r, nil
}
