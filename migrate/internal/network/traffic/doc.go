// Package traffic holds, resumes and forwards the packets of a tree on the source:
// at service addresses (connections.go), at addresses that do not migrate
// (staying.go), and of connections that are already closed (time_wait.go).
//
// Every change to the host is saved in the undo journal first. The package never
// stops a process. The methods of a [Network] are called one at a time.
package traffic
