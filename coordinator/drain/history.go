package drain

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/coordinator/balance"
	"github.com/pagurus-project/pagurus/migrate"
)

// The functions in this file read the migration records, oldest first.

func committed(r migrate.Record) bool { return r.Decision() == migrate.DecisionCommit }

// pidAfter is the PID of a migration's process on the destination.
func pidAfter(r migrate.Record) int { return cmp.Or(r.ToPID, r.PID) }

// workloadOf returns the container or unit that a migration was asked for by name, if any.
func workloadOf(r migrate.Record) string {
	w := r.Options.Workloads
	units := len(w) > 1 && len(r.Options.With) > 0 && strings.HasPrefix(w[0], migrate.UnitPrefix) // the first one names the migration
	if (len(w) == 1 || units) && !strings.ContainsAny(w[0], "*?[") && !strings.HasPrefix(r.Key, balance.KeyPrefix) {
		return w[0]
	}
	return ""
}

// departedUnits returns the units that have left a host and not returned.
func departedUnits(history []migrate.Record, host string) (units []string) {
	for _, r := range history {
		unit := workloadOf(r)
		if !committed(r) || r.From != host && r.To != host || !strings.HasPrefix(unit, migrate.UnitPrefix) {
			continue
		}
		if units = slices.DeleteFunc(units, func(u string) bool { return u == unit }); r.From == host {
			units = append(units, unit)
		}
	}
	return units
}

// carriedAway returns the directories that have been carried away from a host and not back, each with its last migration.
// A workload carries its directories again without the flag, so they follow it.
func carriedAway(history []migrate.Record, host string) map[string]migrate.Record {
	dirs := make(map[string]migrate.Record)
	for _, r := range history {
		if !committed(r) {
			continue
		}
		for dir, last := range dirs {
			switch {
			case !continues(last, r):
			case r.To == host:
				delete(dirs, dir)
			default:
				dirs[dir] = r
			}
		}
		for _, dir := range r.Options.CarryDirectories {
			if r.From == host {
				dirs[dir] = r
			} else if r.To == host {
				delete(dirs, dir)
			}
		}
	}
	return dirs
}

// continues reports whether next migrated the tree that last had brought to its source.
func continues(last, next migrate.Record) bool {
	return movesOn(migrate.Departure{To: last.To, PID: pidAfter(last), Workload: workloadOf(last)}, next)
}

// movesOn reports whether r migrated a tree away from the host that it had departed to.
func movesOn(g migrate.Departure, r migrate.Record) bool {
	return g.To == r.From && (g.PID == r.PID || g.Workload != "" && g.Workload == workloadOf(r))
}

// leavesBehind reports the warning that a tree listens on an address that does not migrate with it.
func leavesBehind(f migrate.Finding, address netip.Addr) bool {
	return f.Code == migrate.CodeAddressStays && slices.Contains(strings.Fields(f.Detail), address.String())
}

// leftBehindBy returns the last migration of a tree that listened on a service address and left its host without it.
func leftBehindBy(history []migrate.Record, host string, address netip.Addr) (last migrate.Record, ok bool) {
	warns := func(f migrate.Finding) bool { return leavesBehind(f, address) }
	var gone []migrate.Record
	for _, r := range history {
		if !committed(r) {
			continue
		}
		i := slices.IndexFunc(gone, func(g migrate.Record) bool { return g.To == r.From && pidAfter(g) == r.PID })
		switch {
		case slices.ContainsFunc(r.Addresses, func(p netip.Prefix) bool { return p.Addr() == address }):
			gone = nil // the address has a known owner
		case i >= 0 && r.To == host:
			gone = slices.Delete(gone, i, i+1)
		case i >= 0:
			gone[i] = r
		case r.From == host && slices.ContainsFunc(r.Warnings, warns):
			gone = append(gone, r)
		}
	}
	if len(gone) == 0 {
		return last, false
	}
	return gone[len(gone)-1], true
}

// withDepartures adds the trees that have left a drained host to a list, and removes those that have migrated again.
func withDepartures(list []migrate.Departure, history []migrate.Record, d migrate.Drain) []migrate.Departure {
	for _, r := range history {
		if !committed(r) {
			continue
		}
		list = slices.DeleteFunc(list, func(g migrate.Departure) bool {
			sameWorkload := g.Workload != "" && g.Workload == workloadOf(r)
			// The record of its return may have expired.
			leftAgain := r.From == d.Host && (sameWorkload || g.To == r.To && g.PID == pidAfter(r))
			return g.Migration == r.ID && r.State == migrate.StateLost || g.Migration < r.ID && (movesOn(g, r) || leftAgain)
		})
		if d.ID == "" || r.From != d.Host || r.State == migrate.StateLost || slices.ContainsFunc(list, func(g migrate.Departure) bool { return g.Migration == r.ID }) {
			continue
		}
		g := migrate.Departure{Migration: r.ID, To: r.To, PID: pidAfter(r), Private: r.ToPID != 0, Command: migrate.Clip(r.Command, commandBytes), Workload: workloadOf(r), Options: r.Options}
		if i := slices.IndexFunc(d.Trees, func(t migrate.DrainedTree) bool {
			return t.Migration == r.ID && !slices.Contains(r.Options.With, t.PID)
		}); i >= 0 {
			g.Workload = d.Trees[i].Workload
		} else if r.Created.Before(d.Since) {
			continue
		}
		g.Options.WithAddresses = nil
		for _, p := range r.Addresses {
			g.Options.WithAddresses = append(g.Options.WithAddresses, p.Addr())
		}
		list = append(list, g)
	}
	return list[max(0, len(list)-2*migrate.MaxDrainedTrees):]
}
