package migrate

import (
	"fmt"
	"strings"
)

// A Finding is one thing that preflight found in the way of a migration
// (a blocker) or that the operator should know of (a warning).
type Finding struct {
	Code   Code   `json:"code"`
	Detail string `json:"detail"` // what: PID, descriptor, path or address
	Hint   string `json:"hint"`   // what to do about it
	// Subject tells the objects that it is about, within one preflight, with commas between them; it may be empty, and is not kept.
	Subject string `json:"-"`
}

func (f Finding) String() string {
	s := string(f.Code) + ": " + f.Detail
	if f.Hint != "" {
		s += " (" + f.Hint + ")"
	}
	return s
}

// NeedsAttention reports whether check prints a warning without --all. A
// warning about lost or changed state counts even if it has no remedy: the
// operator must still decide whether to migrate.
func (f Finding) NeedsAttention() bool {
	return f.Hint != "no action needed" && (f.Hint != "" || f.Code.Class() != ClassRecreated)
}

// Findingf makes a finding with a formatted detail.
func Findingf(code Code, hint, format string, args ...any) Finding {
	return Finding{Code: code, Detail: fmt.Sprintf(format, args...), Hint: hint}
}

// Briefly is the first few findings in a line, without their hints.
func Briefly(all []Finding) string {
	const most = 3
	var parts []string
	for _, f := range all[:min(len(all), most)] {
		parts = append(parts, string(f.Code)+": "+f.Detail)
	}
	if len(all) > most {
		parts = append(parts, fmt.Sprintf("and %d more", len(all)-most))
	}
	return Clip(strings.Join(parts, "; "), 400)
}

// Clip cuts a text that is longer than so many bytes, and says so.
func Clip(text string, bytes int) string {
	if len(text) <= bytes {
		return text
	}
	return strings.ToValidUTF8(text[:bytes], "") + "..."
}

// A Code names a kind of finding. Codes are stable: programs match on them.
type Code string

// Codes about the request as a whole.
const (
	CodeNoSuchProcess   Code = "no-such-process"    // the PID does not exist on the source
	CodeNoSuchHost      Code = "no-such-host"       // no agent of that name has joined
	CodeHostDown        Code = "host-unreachable"   // the agent does not answer
	CodeSameHost        Code = "same-host"          // the process is there already
	CodeBusy            Code = "in-migration"       // the process is in another migration
	CodeNotAllowed      Code = "not-allowed"        // the process is of a user whose processes the operator may not move
	CodePolicy          Code = "policy"             // a policy of the cluster forbids it
	CodeVetoed          Code = "vetoed"             // by a hook
	CodeHookFailed      Code = "hook-failed"        // and the migration is not to go on without it
	CodeUnschedulable   Code = "host-unschedulable" // the destination is drained
	CodeNoHost          Code = "no-host-fits"       // any host would do, and none can take it
	CodeVersion         Code = "version-mismatch"   // an agent does not understand what a later release asks of it
	CodeKernelThread    Code = "kernel-thread"
	CodeInit            Code = "init-process"     // PID 1 of its host
	CodeOwnDaemon       Code = "own-daemon"       // an agent or coordinator of ours
	CodeTraced          Code = "traced"           // a debugger is attached
	CodeZombie          Code = "zombie"           // it has exited already
	CodeProcessVanished Code = "process-vanished" // it exited or changed its program while we looked
)

// Codes about what the process consists of.
const (
	CodeSharedKernel Code = "shared-state"     // shares memory, files, ... with another process (CLONE_VM, CLONE_FILES, ...)
	CodeNamespace    Code = "namespace"        // not in its host's own namespaces
	CodeCompat       Code = "compat-process"   // 32-bit code
	CodeDescriptor   Code = "descriptor"       // a kind of descriptor that cannot move
	CodeOutsideEnd   Code = "outside-end"      // the other end is held by another process
	CodeMapping      Code = "mapping"          // a kind of mapping that cannot move
	CodeFileGone     Code = "file-unreachable" // the path leads to another file by now, or nowhere
	CodePrivilege    Code = "needs-cap-sys-resource"
	CodeProcessState Code = "process-state"  // some other state of the process that cannot move
	CodeDegraded     Code = "degraded"       // would be restored differently
	CodeLost         Code = "lost"           // it goes on without
	CodeAddressInUse Code = "address-in-use" // a service address that would go along is in use by another process, or in another migration
	CodeForwarded    Code = "forwarded"      // connections at an address that stays: its host passes on what comes for them
	CodeSupervised   Code = "supervised"     // somebody starts it again when it has gone
	CodeRelayed      Code = "relayed"        // pipes that others have an end of: the agents carry what flows through them
	CodeRecreated    Code = "recreated"      // the kernel does not hand something over, and begins it anew
	CodeConnections  Code = "connections"    // of a checkpoint: TCP connections with others, which a copy finds reset; --drop-connections accepts it
	CodeWorkload     Code = "workload"       // the container or unit cannot migrate, or the destination cannot start it
	CodeAddressStays Code = "address-stays"  // a socket listens on all addresses, and a service address does not go along
)

// CodeDirectoryOwner says that a drain cannot tell which tree a carried directory belongs to.
const CodeDirectoryOwner Code = "directory-owner"

// Codes about a workload's ties to its host.
const (
	CodeHostName      Code = "host-name"      // it depends on the source's name or machine ID
	CodeLocalListener Code = "local-listener" // only programs of the same host can reach a socket
)

// Codes about the destination.
const (
	CodePIDTaken       Code = "pid-taken"
	CodeMemory         Code = "destination-memory"
	CodeCPU            Code = "cpu-features"
	CodeKernelFeature  Code = "kernel-feature" // a setting is not at its default, and the destination's kernel lacks it
	CodeVDSO           Code = "vdso-differs"
	CodeFileMissing    Code = "file-missing"
	CodeFileDiffers    Code = "file-differs"
	CodeFileNotShared  Code = "file-not-shared" // open for writing, and the destination's file is another one
	CodeFileUnread     Code = "file-not-read"   // too large: compared by its size and time of change
	CodeCarried        Code = "carried"         // the destination lacks it, and it goes along
	CodeAddressTaken   Code = "address-taken"   // a socket there has the address and port
	CodeAddressMissing Code = "address-missing" // of a socket or to go along, and the host does not have it or cannot
	CodeNetworkPath    Code = "network-path"    // pages or forwarded connections cannot reach the destination
	CodePortFiltered   Code = "port-filtered"   // a firewall blocks a port of the service at the destination
	CodeConntrack      Code = "conntrack"       // the destination cannot take the connection tracking entries
	CodeIPC            Code = "ipc-taken"       // a System V object there has the identifier or the key
	CodeReserve        Code = "reservation-failed"
	CodeUnreadable     Code = "checkpoint-unreadable" // a file of a version that the agent there does not know
)
