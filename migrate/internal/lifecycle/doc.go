// Package lifecycle runs all kinds of kernel state in the order of table.go. State that no kind
// claims is a blocker. Packages source and target decide when each step runs:
//
//	           source                        destination
//	preflight  TakeBaseline, Dump            CheckImage
//	pre-copy   TakeBaseline, DumpPrestage    Prepare, PrepareSkeleton
//	freeze     Dump, DumpFrozen              Complete
//	commit                                   BeforeThaw, AfterThaw
//	abort      Cleanup                       Arrival.Withdraw, Arrival.Discard
//
// A dump or a restore belongs to one goroutine.
package lifecycle
