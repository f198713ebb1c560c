// Package storage accounts for every place that a container, pod or unit can write.
//
// [Make] runs on the source, in preflight. It finds the workload's reach from its mounts, sandbox and credentials, and
// gives each place one class of [migrate.DataClass]. Ownership and declarations decide what is carried and what
// stays. The destination's [Server] answers the queries that prove a place shared or equal. Any other place blocks the migration.
//
// A [Watch] on each host then makes sure that the equal places are unchanged at the freeze, and that no new place has appeared.
//
// The package copies nothing. The engine does, after a [Landing] has made room for a place that it cannot stage.
// Paths are the host's. Values are for one goroutine at a time.
package storage
