// Package uffd supplies the missing pages of another process through a
// userfaultfd (userfaultfd(2)). Write protection belongs to package dirty.
//
// The methods of a File may be called from any goroutine. Their errors are plain errnos.
package uffd
