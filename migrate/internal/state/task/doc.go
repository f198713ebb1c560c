// Package task dumps, checks and restores the attributes of processes and threads: registers,
// credentials, signals, timers, scheduling, security settings and sessions.
package task
