// Package afunix dumps, checks and restores unix sockets and their queues.
package afunix
