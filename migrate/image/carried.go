package image

import (
	"fmt"
	"strings"
)

// Carried is what a regular file has beside its content, owner and mode.
type Carried struct {
	// Paths are its names, as far as the tree uses them; none: it was removed since.
	Paths      []string    `cbor:"paths"`
	ATime      int64       `cbor:"atime"` // nanoseconds, as MTime
	MTime      int64       `cbor:"mtime"`
	Attributes []Attribute `cbor:"attributes"`
}

// An Attribute is one that has been given to a file (xattr(7)), access control lists among them.
type Attribute struct {
	Name  string `cbor:"name"`
	Value []byte `cbor:"value"`
}

// A Directory is one that a tree needs: a file of its is there, or it is in it.
type Directory struct {
	Path       string      `cbor:"path"`
	Mode       uint32      `cbor:"mode"`
	UID        uint32      `cbor:"uid"`
	GID        uint32      `cbor:"gid"`
	MTime      int64       `cbor:"mtime"` // nanoseconds
	Attributes []Attribute `cbor:"attributes,omitempty"`
}

// A Link is a symbolic link that a tree needs, or a named pipe.
type Link struct {
	Path  string `cbor:"path"`
	To    string `cbor:"to"`             // empty: it is a pipe
	Mode  uint32 `cbor:"mode,omitempty"` // of that
	UID   uint32 `cbor:"uid"`
	GID   uint32 `cbor:"gid"`
	MTime int64  `cbor:"mtime"` // nanoseconds
}

// Surroundings are what files that go along are in, and what else a tree needs of that kind. The destination makes what it
// does not have. If files may go along there is always a directory, the outermost one.
type Surroundings struct {
	Directories []Directory `cbor:"directories,omitempty"` // outer ones first
	Links       []Link      `cbor:"links,omitempty"`
}

func validateSurroundings(s *Surroundings) error {
	for i := range s.Directories {
		d := &s.Directories[i]
		if err := validatePath(d.Path); err != nil {
			return err
		}
		if len(d.Attributes) > maxAttributes {
			return invalid("directory %s has too many extended attributes (%d)", d.Path, len(d.Attributes))
		}
	}
	for i := range s.Links {
		l := &s.Links[i]
		if err := validatePath(l.Path); err != nil {
			return err
		}
		if l.Mode > 0o777 || len(l.To) > maxPath || strings.ContainsRune(l.To, 0) {
			return invalid("symbolic link %s to %q has an invalid mode or target", l.Path, l.To)
		}
	}
	return nil
}

// Needs is the question which of the tree's files the destination lacks.
type Needs struct {
	Files  []File `cbor:"files"`
	Frozen bool   `cbor:"frozen"` // the tree stands still
}

// Encode writes the question down.
func (n *Needs) Encode() ([]byte, error) { return encode(n) }

// DecodeNeeds reads a question that may come from anybody and checks it.
func DecodeNeeds(data []byte) (*Needs, error) {
	var n Needs
	err := decode(data, &n)
	if err == nil {
		err = n.validate()
	}
	if err != nil {
		return nil, fmt.Errorf("decoding the list of required files: %w", err)
	}
	return &n, nil
}

func (n *Needs) validate() error {
	for i := range n.Files {
		f := &n.Files[i]
		if f.Identity == nil || f.Kind != FileRegular {
			return invalid("file of kind %q is not a regular file with an identity", f.Kind)
		}
		if err := validatePath(f.Path); err != nil {
			return err
		}
	}
	return nil
}

// maxAttributes is more than a file can have: the kernel lists their names in so many bytes (XATTR_LIST_MAX).
const maxAttributes = 64 << 10

func (c *Carried) validate() error {
	for _, p := range c.Paths {
		if err := validatePath(p); err != nil {
			return err
		}
	}
	if len(c.Attributes) > maxAttributes {
		return invalid("too many extended attributes (%d)", len(c.Attributes))
	}
	return nil
}

// A Tree summarizes a directory that is to be carried with all its content.
type Tree struct {
	Path   string `cbor:"path"`
	Device uint64 `cbor:"device"`
	Inode  uint64 `cbor:"inode"`
	FSType int64  `cbor:"fs_type"`
	Files  uint64 `cbor:"files"`
	Bytes  uint64 `cbor:"bytes"` // of disk space
	// Manifest has a hash of the path and a signature for each entry.
	Manifest []byte `cbor:"manifest"`
}
