package httpapi

import (
	"net/http"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// legacyIncomplete replaces DONE for a client that would ignore Report.Incomplete. It exits with 4 on a state that it does not know.
const legacyIncomplete migrate.State = "INCOMPLETE"

// isLegacyClient reports Go's default User-Agent, which the clients of the first two releases send.
func isLegacyClient(r *http.Request) bool { return strings.HasPrefix(r.UserAgent(), "Go-http-client/") }

// forLegacyClient lists each lost or incomplete tree a second time, as staying, if the requester is a legacy client.
// The first release's client fails a drain only for a tree that stays. The second one's, whose requests
// look the same, recognizes a loss by a moved tree with a reason. With both entries, both fail.
func (r requester) forLegacyClient(d migrate.Drain) migrate.Drain {
	if !r.legacy {
		return d
	}
	var lost []migrate.DrainedTree
	for _, t := range d.Trees {
		if t.State == migrate.TreeMoved && t.Why != "" {
			lost = append(lost, migrate.DrainedTree{
				PID: t.PID, Command: t.Command, State: migrate.TreeStays, Migration: t.Migration, Why: "lost during post-copy: " + t.Why,
			})
		}
	}
	for _, f := range d.Findings {
		if f.Incomplete { // the second release's client looks at staying trees only if the host is not safe to reboot
			d.SafeToReboot = false
			lost = append(lost, migrate.DrainedTree{
				PID: f.PID, Command: f.Command, State: migrate.TreeStays, Migration: f.Migration, Why: "it moved, but lost state: see the migration",
			})
		}
	}
	if len(lost) > 0 {
		d.Trees = slices.Concat(d.Trees, lost)
	}
	return d
}
