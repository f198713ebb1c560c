// Package controller reconciles PodMigrations.
//
//	Pending ─▶ Preparing ─▶ Copying ─▶ HandingOver ─▶ Forwarding ─▶ Finishing ─▶ Succeeded, Incomplete
//	   │           └───────────┴─▶ Aborting ─▶ Refused, Aborted         │
//	   └─▶ Checked, Refused                    a pod that keeps its name or claims begins again at Preparing
//
// Each phase has a file. A phase may be repeated from its start, so the status is the only journal, and the controller may
// die at any point. It never decides where the processes run; the coordinators do, and the nodes remember it. All reads bypass the cache.
package controller
