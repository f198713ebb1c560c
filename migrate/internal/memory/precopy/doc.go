// Package precopy decides which pages each round transfers and reads them.
//
//	Memory.Collect   asks the dirty trackers for changes            survey.go
//	Memory.Survey    turns them into pages to send and to drop      survey.go, object.go, copies.go
//	Memory.Withhold  or HoldHot leaves some of them for later       backlog.go
//	Memory.Read      serves those pages to the page stream          memory.go
//	Pace.Next        decides between another round and the freeze   pace.go
//
// Shared memory is compared with hashes of the sent pages if it may have changed
// in a way that the trackers cannot see (object.go, opens.go).
//
// It never stops a process or writes to one. Read may be called concurrently
// during a round; other methods are called one at a time, between rounds.
package precopy
