// Package dovecot finds the inode and device numbers that Dovecot has stored for an open transaction log.
//
// Dovecot takes a log whose numbers have changed for a new one. It then finds the same sequence number in it, declares
// the mailbox's index corrupt and ends the session. Since version 1.0, a struct mail_transaction_log_file has had the
// path, the descriptor and the two numbers next to each other. The package only reads.
package dovecot

import (
	"bytes"
	"encoding/binary"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate/image"
)

var le = binary.LittleEndian

// IsLog reports the name of a transaction log.
func IsLog(path string) bool {
	return strings.HasSuffix(strings.TrimSuffix(path, ".2"), ".log") && strings.HasPrefix(filepath.Base(path), "dovecot.") && strings.Contains(filepath.Base(path), ".index.")
}

// Key returns the 16 bytes of a record.
func Key(device, inode uint64) []byte { return le.AppendUint64(le.AppendUint64(nil, inode), device) }

// Records returns the addresses at which some pages have a key that follows the path of a log and one of its descriptors.
func Records(memory io.ReaderAt, pages []image.AddressRange, key []byte, fds []int) (found []uint64) {
	const chunkBytes = 256 << 10
	chunk := make([]byte, chunkBytes+len(key)-1) // a key may cross into the next one
	for _, r := range pages {
		for at := r.Start; at < r.End; at += chunkBytes {
			n, _ := memory.ReadAt(chunk[:min(uint64(len(chunk)), r.End-at+uint64(len(key)-1))], int64(at)) // it may end at a gap
			for next := 0; ; next++ {
				i := bytes.Index(chunk[next:n], key)
				if next += i; i < 0 {
					break
				} else if isRecord(memory, at+uint64(next), fds) {
					found = append(found, at+uint64(next))
				}
			}
		}
	}
	return found
}

func isRecord(memory io.ReaderAt, at uint64, fds []int) bool {
	before, path := make([]byte, 16), make([]byte, 4096)
	if _, err := memory.ReadAt(before, int64(at)-16); err != nil || at%8 != 0 || !slices.Contains(fds, int(le.Uint32(before[8:]))) {
		return false
	}
	_, _ = memory.ReadAt(path, int64(le.Uint64(before))) // the rest stays zero
	path, _, _ = bytes.Cut(path, []byte{0})
	return IsLog(string(path))
}
