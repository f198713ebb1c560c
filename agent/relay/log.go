package relay

import (
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// At home a stream may end in a log instead of a pipe: a regular file that others write to by the same description. Only
// write(2) moves its position on in turn with them, splice(2) does not (fs/splice.c). So a piece is written first, and taken out
// of the store then: an agent that is killed between the two has it stand there twice.

// isLog reports the end of a stream that is one.
func isLog(end int) bool {
	var st unix.Stat_t
	return unix.Fstat(end, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG
}

// share gets this process a descriptor of the same description.
func share(log int) (*os.File, error) {
	own, err := unix.FcntlInt(uintptr(log), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, os.NewSyscallError("duplicating a log descriptor", err)
	}
	return os.NewFile(uintptr(own), "log"), nil
}

// endsInLog reports whether the stream does on this host.
func (s *stream) endsInLog() bool {
	info, err := s.pipe.Stat()
	return err == nil && info.Mode().IsRegular()
}

// log writes all that waits in the store to one.
func (s *store) log(to *os.File) error {
	content, err := s.content()
	if err != nil {
		return err
	}
	n, err := to.Write(content)
	if _, dropped := io.CopyN(io.Discard, s.pipe, int64(n)); dropped != nil {
		return dropped
	}
	return err
}
