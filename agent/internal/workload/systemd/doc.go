// Package systemd manages system services that are installed on both hosts. Any goroutine may call it.
//
// After a migration the service must behave as if it had always run on the destination. Besides its processes, it has:
//
//	identity    the host name and machine ID, if it depends on them
//	review      settings and dependencies; one that is not known to be safe is a blocker
//	data        directories that belong to it, which the engine carries
//	layers      private directories, which the engine copies in place
//	runfiles    undeclared files in /run, such as PID files
//	triggers    socket, timer and path units, which stop on the source and start on the destination
//	fdstore     descriptors that systemd stores for it
//	notify      its watchdog
//	starters    other units and the boot, which must not start a second copy
//
// A unit gets a drop-in under /run for the duration of its migration. The skeleton cannot be the process that systemd
// starts, because it needs the source's PID. It joins the placeholder's namespaces and cgroup instead, and is then
// announced as the main process (sd_notify(3), MAINPID=), if the service has one.
package systemd
