// Package scope obtains a delegated cgroup from systemd for migrated processes.
//
// systemd owns the cgroup tree and may reconfigure any part that it has not
// delegated. The scope is separate from the agent's service, so stopping the
// agent does not affect migrated processes:
//
//	system.slice/pagurus.scope/
//	    anchor/       an idle process, because systemd removes an empty scope
//	    MIGRATION/    one cgroup for each migrated tree
//	    streams/      processes that keep relayed streams open
//
// A Scope must be used by one goroutine at a time.
package scope
