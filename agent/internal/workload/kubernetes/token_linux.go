package kubernetes

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A service account token is a JWT, which begins with {"alg": in Base64. Some runtimes keep strings in UTF-16.
var tokenPrefixes = [][]byte{[]byte("eyJhbGciOi"), []byte("e\x00y\x00J\x00h\x00b\x00G\x00c\x00i\x00O\x00i")}

// searchBudgetBytes bounds the memory and page maps that are read for one pod.
const searchBudgetBytes = 1 << 30

var errMayHoldToken = errors.New("the process may hold a token")

// lacksToken reports whether all of a pod's memory has been searched without finding a token. Most pods mount one and never read it.
// The file's access time cannot tell, because the kubelet reads it too.
func lacksToken(_ context.Context, uid string, _ podop.None) (bool, error) {
	containers, err := containersOf(uid)
	s := tokenSearch{budget: searchBudgetBytes}
	for _, t := range containers {
		group, err := t.cgroup()
		if err != nil {
			return false, err
		}
		pids, err := group.Processes()
		if err != nil || slices.ContainsFunc(pids, func(pid int) bool { return procfs.UnlessGone(s.process(pid)) != nil }) {
			return false, err
		}
	}
	return err == nil, err
}

type tokenSearch struct {
	budget          int
	memory, pagemap *os.File
}

// process returns nil if the writable memory of a process has no token.
func (s *tokenSearch) process(pid int) error {
	p := procfs.Process{PID: pid}
	mappings, err := p.Maps()
	if err != nil {
		return err
	}
	if s.memory, err = os.Open(p.Path("mem")); err != nil {
		return err
	}
	defer s.memory.Close()
	if s.pagemap, err = os.Open(p.Path("pagemap")); err != nil {
		return err
	}
	defer s.pagemap.Close()
	for _, m := range mappings {
		if m.Prot&unix.PROT_WRITE != 0 && err == nil {
			err = s.mapping(int64(m.Start), int64(m.End))
		}
	}
	return err
}

// mapping skips the pages that were never touched, which reading would allocate.
func (s *tokenSearch) mapping(at, end int64) error {
	const pageBytes, entryBytes, overlap, presentOrSwapped = 4096, 8, 32, 3 << 62
	entries, window := make([]byte, pageBytes), make([]byte, overlap+pageBytes)
	for at < end {
		n, err := s.pagemap.ReadAt(entries[:min(pageBytes, (end-at)/pageBytes*entryBytes)], at/pageBytes*entryBytes)
		if err != nil {
			return err
		}
		if s.budget -= n; s.budget < 0 {
			return errMayHoldToken
		}
		for i := 0; i < n; i, at = i+entryBytes, at+pageBytes {
			if binary.NativeEndian.Uint64(entries[i:])&presentOrSwapped == 0 {
				continue
			}
			copy(window, window[pageBytes:])
			if _, err := s.memory.ReadAt(window[overlap:], at); err != nil {
				return err
			}
			if s.budget -= pageBytes; slices.ContainsFunc(tokenPrefixes, func(prefix []byte) bool { return bytes.Contains(window, prefix) }) {
				return errMayHoldToken
			}
		}
	}
	return nil
}
