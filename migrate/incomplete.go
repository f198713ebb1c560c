package migrate

import "strings"

// LossPrefix begins the reason of a migration that lost connections, files or other state after the commit.
// The reason carries that fact so that it survives agents, coordinators and logs of every release.
const LossPrefix = "lost during migration: "

// firstLossPrefix is the first release's LossPrefix.
const firstLossPrefix = "lost on the way: "

// The source appends one of these to the reason if it could not confirm the delivery of signals. The second is the first release's.
const (
	signalsLost      = "signals that were pending during the freeze may have been lost: "
	firstSignalsLost = "signals that waited while it stood still may not have arrived: "
)

// ReportsLoss reports whether the reason of a committed migration says that it lost state, or may have lost signals.
func ReportsLoss(reason string) bool {
	return strings.HasPrefix(reason, LossPrefix) || strings.HasPrefix(reason, firstLossPrefix) ||
		strings.Contains(reason, signalsLost) || strings.Contains(reason, firstSignalsLost)
}
