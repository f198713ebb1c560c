package datadir

import (
	"encoding/base64"
	"fmt"
	"slices"
	"strings"

	"github.com/fxamacker/cbor/v2"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// A Report describes the local data of a process tree.
type Report struct {
	// Paths describes the writable and stale files, and the working directories.
	Paths map[string]Usage `cbor:"paths,omitempty"`
	// Arguments are the paths in the command lines that exist on the source.
	Arguments []Argument `cbor:"arguments,omitempty"`
	// Remembered are the directories that the source carries in addition to those of the options.
	Remembered []string `cbor:"remembered,omitempty"`
	// Rekeys says that the source finds SQLite's records of its files.
	Rekeys bool `cbor:"rekeys,omitempty"`
}

// Usage describes one file or working directory.
type Usage struct {
	// Directory is the directory to carry. It is empty if the path is in a
	// directory that many programs share, such as /tmp.
	Directory string `cbor:"directory,omitempty"`
	// Siblings are some of the related files that the tree does not have open.
	Siblings []string `cbor:"siblings,omitempty"`
	// Log marks an append-only file that depends on no other file.
	Log bool `cbor:"log,omitempty"`
	// Linked marks a file with hard links that the tree does not have open.
	Linked bool `cbor:"linked,omitempty"`
	// Stale marks an open file that an earlier migration has carried away from the source.
	Stale bool `cbor:"stale,omitempty"`
	// Foreign marks an SQLite database that a process without a known build of SQLite writes to.
	Foreign bool `cbor:"foreign,omitempty"`
}

// An Argument is a path in a command line.
type Argument struct {
	Path      string `cbor:"path"`
	Directory string `cbor:"directory,omitempty"` // as in Usage
}

// Images are decoded strictly, so a new field would make older agents refuse
// every migration. They ignore the symbolic links of an inventory, so the report
// travels as the targets of links with this path, in base64.
const (
	envelopePath  = "/.pagurus-datadir"
	envelopeBytes = 3000 // per link: less than PATH_MAX when encoded
)

// Attach adds the report to an inventory.
func (r *Report) Attach(inventory *image.Image) error {
	options := cbor.CoreDetEncOptions()
	options.String = cbor.StringToByteString // paths need not be UTF-8
	mode, err := options.EncMode()
	if err != nil {
		return err
	}
	data, err := mode.Marshal(r)
	if err != nil {
		return fmt.Errorf("encoding the report on local data: %w", err)
	}
	for part := range slices.Chunk(data, envelopeBytes) {
		inventory.Links = append(inventory.Links, image.Link{Path: envelopePath, To: base64.StdEncoding.EncodeToString(part)})
	}
	return nil
}

// Attached returns the report of an inventory, or nil if the source sent none.
func Attached(inventory *image.Image) (r *Report, err error) {
	var data []byte
	for _, l := range inventory.Links {
		if l.Path != envelopePath {
			continue
		}
		if data, err = base64.StdEncoding.AppendDecode(data, []byte(l.To)); err != nil {
			return nil, fmt.Errorf("decoding the report on local data: %w", err)
		}
	}
	if data == nil {
		return nil, nil
	}
	mode, err := cbor.DecOptions{ByteStringToString: cbor.ByteStringToStringAllowed, MaxMapPairs: 1 << 20}.DecMode()
	if err != nil {
		return nil, err
	}
	if err := mode.Unmarshal(data, &r); err != nil {
		return nil, fmt.Errorf("decoding the report on local data: %w", err)
	}
	return r, nil
}

// Usage returns the entry for a path. The report may be nil.
func (r *Report) Usage(path string) Usage {
	if r == nil {
		return Usage{}
	}
	return r.Paths[path]
}

// Contains reports whether path is dir or lies below it. Both must be clean.
func Contains(dir, path string) bool {
	rest, ok := strings.CutPrefix(path, dir)
	return ok && (rest == "" || rest[0] == '/' || dir == "/")
}

// Enclosing returns the outermost of dirs that contains path, or "".
func Enclosing(dirs []string, path string) (outermost string) {
	for _, dir := range dirs {
		if Contains(dir, path) && (outermost == "" || len(dir) < len(outermost)) {
			outermost = dir
		}
	}
	return outermost
}
