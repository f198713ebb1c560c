// Package examine looks at the host that it runs on, for "migratectl doctor", and says what to fix.
//
// It changes nothing, and does not take a daemon's port even for a moment. What goes wrong while it looks is a check like the others,
// not an error. It needs root to see all; any goroutine may call it.
package examine
