package storage

import (
	"encoding/binary"
	"errors"
	"slices"

	"golang.org/x/sys/unix"
)

// Credentials are those of all processes of a workload.
type Credentials struct {
	Privileged bool     // one of them is root, can become root, or overrides permissions
	UIDs, GIDs []uint32 // of the others
	// Granted are the trees that count as writable whatever their owner on the host: ID-mapped mounts, and directories that systemd manages.
	Granted []string
}

// permits reports whether an unprivileged process has an access, which is W_OK or X_OK. An owner can grant itself any.
func (c *Credentials) permits(path string, st *unix.Stat_t, access uint32) bool {
	switch {
	case len(c.UIDs) == 0:
		return false
	case slices.Contains(c.UIDs, st.Uid), within(c.Granted, path):
		return true
	case isLink(st):
		return false
	}
	// With an ACL, the group's bits are the mask.
	return st.Mode&access != 0 || st.Mode&(access<<3) != 0 && (slices.Contains(c.GIDs, st.Gid) || c.inACL(path, access))
}

// inACL reports true if it cannot tell.
func (c *Credentials) inACL(path string, access uint32) bool {
	const header, entryBytes, tagUser, tagGroup = 4, 8, 2, 8 // include/uapi/linux/posix_acl_xattr.h
	var acl [1024]byte
	n, err := unix.Lgetxattr(path, "system.posix_acl_access", acl[:])
	if err != nil {
		return !errors.Is(err, unix.ENODATA) && !errors.Is(err, unix.EOPNOTSUPP) && !vanished(err)
	}
	for at := header; at+entryBytes <= n; at += entryBytes {
		tag, granted, id := binary.LittleEndian.Uint16(acl[at:]), binary.LittleEndian.Uint16(acl[at+2:]), binary.LittleEndian.Uint32(acl[at+4:])
		if uint32(granted)&access != 0 && (tag == tagUser && slices.Contains(c.UIDs, id) || tag == tagGroup && slices.Contains(c.GIDs, id)) {
			return true
		}
	}
	return false
}
