package kstate

// CountsAsWriter reports an open file description that is known to keep its file from being executed.
func (r *PendingReader) CountsAsWriter(fd int) bool {
	if r == nil {
		return false
	}
	at, err := r.structs.File(fd)
	if err != nil {
		return false
	}
	const writer = 1 << 16 // FMODE_WRITER (include/linux/fs.h)
	return r.structs.Struct("file", at).Number("f_mode")&writer != 0
}
