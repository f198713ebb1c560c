// Package seeded runs tests in a Go runtime in which a seed decides all that is otherwise left to chance or to the machine: which
// goroutine runs next, which case a select takes, which of two timers fires first, the order of maps, random numbers. So programs
// as they are, with their goroutines and libraries, do the same each time.
//
// It is Go's own runtime with a dozen lines changed (patch.go) and one file added (runtime.go.txt), by go build -overlay, for the
// test binary alone. Within a bubble of testing/synctest one goroutine has the turn until it blocks: neither the collector nor a
// busy machine takes it away. Who waits for a mutex is blocked, too, so time passes while one is held.
//
// It fails with the line that it lacks when a release of Go has changed one.
package seeded
