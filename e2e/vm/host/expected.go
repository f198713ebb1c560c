package main

import (
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// unavailable lists the kinds that a host's kernel cannot set up in the first place.
var unavailable = map[string][]string{
	newer: {"speculation", "named", "guard", "guard_shared", "guard_changes"},
	older: {"speculation", "named", "guard", "guard_shared", "guard_changes", "mdwe", "merge_all", "thread_pidfd", "sealed", "uring_no_array", "unnamed_attribute"},
}

// lacks expects the blockers for settings that the destination's kernel does not have.
func lacks(settings ...string) (all []blocker) {
	for _, s := range settings {
		all = append(all, blocker{migrate.CodeKernelFeature, " uses " + s})
	}
	return all
}

// refused lists the kinds that cannot leave the host on which they start.
var refused = map[string]map[string][]blocker{
	newer: {
		"mdwe":         lacks("PR_SET_MDWE"),
		"merge_all":    lacks("PR_SET_MEMORY_MERGE"),
		"sealed":       lacks("sealed memory (mseal)"),
		"thread_pidfd": lacks("PIDFD_THREAD"),

		"unnamed_attribute": lacks("the extended attribute user.a"),

		// These change every option that the newer kernel has.
		"tcp_options":           lacks("SO_PEEK_OFF"),
		"tcp6_options":          lacks("SO_PEEK_OFF"),
		"connection_options":    lacks("SO_PEEK_OFF"),
		"connection6_options":   lacks("SO_PEEK_OFF"),
		"mptcp_options":         newerMPTCPOptions,
		"mptcp6_options":        newerMPTCPOptions,
		"unix_stream_options":   lacks("SO_PASSPIDFD"),
		"unix_datagram_options": lacks("SO_PASSPIDFD"),
		"unix_packet_options":   lacks("SO_PASSPIDFD"),
		"netlink_options":       lacks("SO_PASSPIDFD"),
	},
	older: {"dispatch": unreadableDispatch},
}

var newerMPTCPOptions = lacks("IP_BIND_ADDRESS_NO_PORT", "IP_LOCAL_PORT_RANGE", "TCP_NOTSENT_LOWAT", "TCP_FASTOPEN", "TCP_FASTOPEN_NO_COOKIE")

var unreadableDispatch = []blocker{{migrate.CodeProcessState, "uses PR_SET_SYSCALL_USER_DISPATCH"}}

// oneWay lists the kinds that reach the older kernel and cannot leave it again.
var oneWay = map[string][]blocker{"dispatch": unreadableDispatch}

// queues lists the kinds that are frozen with connections in an accept queue, which the older kernel cannot restore.
// The value says whether the queue is empty now and then.
var queues = map[string]bool{"caller": false, "syn_sent": false, "syn_sent_blocking": false, "own_clients": true}

// warned lists the kinds that need shared storage to stay intact, with the warning that they get in a carried directory.
var warned = map[string]blocker{"listing": {migrate.CodeDegraded, "may skip or repeat entries"}}

// refusal returns the blockers that a kind must get, if any.
func refusal(born, name, file string) ([]blocker, bool) {
	switch {
	case slices.Contains(unavailable[born], name):
		return nil, false
	case file == "rings.c":
		return []blocker{{migrate.CodeDescriptor, "is an io_uring instance"}}, true
	case strings.HasPrefix(name, "leaderless"):
		return []blocker{{migrate.CodeProcessState, "has exited while other threads are still running"}}, true
	}
	blockers, ok := refused[born][name]
	return blockers, ok
}
