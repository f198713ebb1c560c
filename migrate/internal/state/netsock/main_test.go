package netsock

import "runtime"

// Tests that change namespaces must not get the main thread, which cannot exit with them.
func init() { runtime.LockOSThread() }
