package migrate

import "strings"

// LossPrefix begins the reason of a migration that lost connections, files or other state after the commit.
// The reason carries that fact so that it survives agents, coordinators and logs of every release.
const LossPrefix = "lost during migration: "

// firstLossPrefix is the first release's LossPrefix.
const firstLossPrefix = "lost on the way: "

// SignalsLost begins the part of a reason that lists signals whose delivery the source could not confirm.
const SignalsLost = "signals that were pending during the freeze may have been lost: "

// firstSignalsLost is the first release's SignalsLost.
const firstSignalsLost = "signals that waited while it stood still may not have arrived: "

// ReportsLoss reports whether the reason of a committed migration says that it lost state, or may have lost signals.
func ReportsLoss(reason string) bool {
	return strings.HasPrefix(reason, LossPrefix) || strings.HasPrefix(reason, firstLossPrefix) ||
		strings.Contains(reason, SignalsLost) || strings.Contains(reason, firstSignalsLost)
}
