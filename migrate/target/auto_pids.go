package target

import (
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// resolvePIDs turns migrate.PIDsAuto into host or private mode, and warns if it chooses private.
func resolvePIDs(c *kind.Check, o migrate.Options) migrate.PIDs {
	if o.PIDs != migrate.PIDsAuto {
		return o.PIDs
	}
	if c.Image.Life != nil && c.Image.HasRelayedTerminal() {
		c.Warn(migrate.CodePIDTaken, "do not signal it through a PID file; migratectl ps shows its host PID",
			"the proxy process keeps PID %d and the terminal on the destination, so the process gets a private PID namespace", c.Image.Processes[0].PID)
		return migrate.PIDsPrivate
	}
	for _, id := range neededIDs(c.Image) {
		// A returning process takes over the PID of its proxy process.
		proxy := c.Image.Life != nil && id == c.Image.Processes[0].PID && !o.Rehearse
		if !proxy && inUse(id) {
			c.Warnings = append(c.Warnings, privateFallback(id))
			return migrate.PIDsPrivate
		}
	}
	return migrate.PIDsHost
}

func privateFallback(id int) migrate.Finding {
	return migrate.Findingf(migrate.CodePIDTaken, "do not signal it through a PID file; migratectl ps shows its host PID",
		"PID %d is in use on the destination, so the process gets a private PID namespace", id)
}
