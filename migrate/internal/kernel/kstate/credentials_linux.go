package kstate

import (
	"os"
	"strings"
	"sync"
)

// After setuid(2), and after a migration, each thread has its own struct cred. So credentials are compared by
// content. Two parts have no fixed size: the supplementary groups, and the blob of the security modules, which
// holds the label and the Landlock domain. A part that is too large is compared by address.

const (
	groupWords = 8
	blobWords  = 8
)

// The first words of credentialProbes.
const (
	groupsAddress = iota
	groupsCount
	groupsContent
	blobAddress = groupsContent + groupWords
	blobContent = blobAddress + 1
)

func credentialProbes() []probe {
	const cred = "task_struct.cred>cred."
	all := []probe{{path: cred + "group_info"}, {path: cred + "group_info>group_info.ngroups"}}
	for i := range groupWords {
		all = append(all, probe{path: cred + "group_info>group_info.gid", skip: 8 * i, bytes: 8})
	}
	all = append(all, probe{path: cred + "security", optional: true})
	for i := range blobWords {
		all = append(all, probe{path: cred + "security>*", skip: 8 * i, optional: true})
	}
	for member := range strings.FieldsSeq("uid euid suid fsuid gid egid sgid fsgid securebits user_ns cap_inheritable cap_permitted cap_effective cap_bset cap_ambient") {
		all = append(all, probe{path: cred + member})
	}
	for member := range strings.FieldsSeq("session_keyring process_keyring thread_keyring") {
		all = append(all, probe{path: cred + member, optional: true})
	}
	return all
}

// normalizeCredentials clears the bytes that say nothing about a thread, in records that start with credentialProbes.
func normalizeCredentials(all []record) {
	// kmalloc aligns an object of a power-of-two size to that size, so the addresses bound the size of a blob.
	var addresses uint64
	for _, r := range all {
		addresses |= r.word(blobAddress)
	}
	blobBytes := addresses & -addresses
	for _, r := range all {
		keep := func(address, content, words int, bytes uint64) {
			part := r[8*content : 8*(content+words)]
			if bytes > uint64(len(part)) {
				return
			}
			clear(part[bytes:])
			clear(r[8*address:][:8])
		}
		keep(groupsAddress, groupsContent, groupWords, 4*r.word(groupsCount))
		if !smackIsActive() {
			keep(blobAddress, blobContent, blobWords, blobBytes)
		}
	}
}

// smackIsActive reports the only module whose blob can need the 96-byte size class, which is aligned to less than its size.
var smackIsActive = sync.OnceValue(func() bool {
	types, err := os.ReadFile("/proc/filesystems")
	return err != nil || strings.Contains(string(types), "smackfs")
})
