package migrate

import "strings"

// LossPrefix begins the reason of a migration that lost connections, files or other state after the commit.
// The reason carries that fact so that it survives agents, coordinators and logs of every release.
const LossPrefix = "lost during migration: "

// firstLossPrefix is the first release's LossPrefix.
const firstLossPrefix = "lost on the way: "

// ReportsLoss reports whether the reason of a committed migration says that it lost state.
func ReportsLoss(reason string) bool {
	return strings.HasPrefix(reason, LossPrefix) || strings.HasPrefix(reason, firstLossPrefix)
}
