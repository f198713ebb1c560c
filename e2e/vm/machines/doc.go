// Package machines boots complete Debian hosts in QEMU, for tests that use Pagurus as an operator does. The guests
// have their own disks and kernels, and run systemd, AppArmor and sshd as installed.
//
//	         network namespace without a route out
//	┌──────────────────────────────────────────────────┐
//	│ test: ssh, scripts, clients       10.88.0.1      │
//	│                  bridge ─┬─ host-a 10.88.0.11    │
//	│                          └─ host-b 10.88.0.12    │
//	└──────────────────────────────────────────────────┘
//
// An [Image] is built from Debian's packages and cached. A [Machine] runs on a copy-on-write overlay of it, and starts
// again when the guest reboots. Nothing outlives the process except the cache.
//
// All types are safe for concurrent use. The package needs root.
package machines
