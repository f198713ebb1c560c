// Package systemd queries the service manager, maps cgroups to units and sends readiness notifications.
// A query that fails or hangs is an error, never an empty answer. Any goroutine may call it.
package systemd
