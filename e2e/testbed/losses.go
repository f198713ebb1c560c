package testbed

import "regexp"

var byChance = regexp.MustCompile(`^(container \S+: )?not preserved:( [^;]*(unread packets on \d+ raw, ping or packet sockets|TIME-WAIT sockets were not restored: timed out)[^;]*(;|$))+$`)

// Lossless reports whether a migration's reason names only losses that a test cannot rule out: packet sockets receive
// unrelated traffic, and a slow host may lack the time for thousands of TIME-WAIT sockets.
func Lossless(reason string) bool { return reason == "" || byChance.MatchString(reason) }
