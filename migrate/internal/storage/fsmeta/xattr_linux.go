package fsmeta

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// The extended attributes that hold access control lists.
const (
	AccessACL  = "system.posix_acl_access"
	DefaultACL = "system.posix_acl_default"
	NFSACL     = "system.nfs4_acl"
)

// An xattrBuffer has XATTR_LIST_MAX and XATTR_SIZE_MAX bytes (include/uapi/linux/limits.h).
type xattrBuffer [64 << 10]byte

var xattrBuffers = sync.Pool{New: func() any { return new(xattrBuffer) }}

// Attributes reads the extended attributes of a file.
func Attributes(path string) (all []image.Attribute, err error) {
	n, err := unix.Listxattr(path, nil)
	if n == 0 || errors.Is(err, unix.EOPNOTSUPP) {
		return nil, nil
	}
	buf := xattrBuffers.Get().(*xattrBuffer)
	defer xattrBuffers.Put(buf)
	if n, err = unix.Listxattr(path, buf[:]); err != nil {
		return nil, err
	}
	for name := range strings.FieldsFuncSeq(string(buf[:n]), func(r rune) bool { return r == 0 }) {
		n, err := unix.Getxattr(path, name, buf[:])
		if errors.Is(err, unix.ENODATA) {
			continue // removed since
		}
		if err != nil {
			return nil, fmt.Errorf("reading attribute %s: %w", name, err)
		}
		all = append(all, image.Attribute{Name: name, Value: slices.Clone(buf[:n])})
	}
	return all, nil
}

// SetAttributes replaces the extended attributes of a file, including inherited ones.
func SetAttributes(path string, all []image.Attribute) error {
	has, err := Attributes(path)
	if err != nil {
		return err
	}
	for _, a := range has {
		removable := strings.HasPrefix(a.Name, "user.") || strings.HasPrefix(a.Name, "trusted.") ||
			a.Name == AccessACL || a.Name == DefaultACL || a.Name == "security.capability"
		if !removable || slices.ContainsFunc(all, func(other image.Attribute) bool { return other.Name == a.Name }) {
			continue
		}
		if err := unix.Removexattr(path, a.Name); err != nil && !errors.Is(err, unix.ENODATA) {
			return fmt.Errorf("removing attribute %s: %w", a.Name, err)
		}
	}
	for _, a := range all {
		err := unix.Setxattr(path, a.Name, a.Value, 0)
		if errors.Is(err, unix.EOPNOTSUPP) && a.Name == NFSACL {
			continue // preflight warns of this
		}
		if err != nil {
			return fmt.Errorf("setting attribute %s: %w", a.Name, err)
		}
	}
	return nil
}
