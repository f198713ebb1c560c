// Package ipc dumps, checks and restores System V IPC objects and POSIX message queues.
package ipc
