// Package load measures how busy this host and its processes are, as the difference of two readings of the kernel's counters. It keeps
// nothing, and costs nothing while nobody asks. All functions may be called from any goroutine.
//
// The host is the topmost control group that the caller sees. So one in a container or a lab tells of itself, not of the machine.
package load
