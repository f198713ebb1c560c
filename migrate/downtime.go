package migrate

// GuessDowntimeMS is what is to be expected of a tree before anything of it has been copied, and so without knowing how fast it writes.
// It is fitted to the downtime table in docs/performance.md.
func GuessDowntimeMS(processes, threads, sockets int, residentBytes uint64) float64 {
	return 22 + 4*float64(processes) + 0.5*float64(threads) + 0.02*float64(sockets) + float64(residentBytes)/(1<<30)
}
