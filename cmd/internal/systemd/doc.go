// Package systemd is the commands' access to the service manager: it queries units and sends readiness notifications.
// A query that fails or hangs is an error, never an empty answer. Any goroutine may call it.
package systemd
