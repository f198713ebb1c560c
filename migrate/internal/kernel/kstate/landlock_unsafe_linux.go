package kstate

import (
	"errors"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
)

// A thread's Landlock domain is a pointer in the security blob of its credentials. The kernel lays the blob out at
// boot, for the modules that are enabled, so BTF does not have the offset.

// A domainLocator finds the Landlock domain in a thread's record.
type domainLocator struct {
	known bool
	word  int    // 0: Landlock is disabled
	own   uint64 // this process's domain, usually none
}

func (l domainLocator) sandboxed(r record) bool { return l.word != 0 && r.word(l.word) != l.own }

// locateDomain puts a temporary thread into a domain and returns the first word of the blob that changes. The parts
// of other modules are copied unchanged, and the domain is the first member of Landlock's part.
func locateDomain(threads *prober) (l domainLocator, err error) {
	err = osthread.Do(func() error {
		own := func() (found record, err error) {
			err = threads.each(os.Getpid(), func(r record) bool {
				if int(r.word(threadNumber)) == unix.Gettid() {
					found = append(found, r...)
				}
				return found == nil
			})
			if err == nil && found == nil {
				err = errors.New("the iterator skipped the calling thread")
			}
			return found, err
		}
		before, err := own()
		if err != nil {
			return err
		}
		if err := enterDomain(); err != nil {
			// A seccomp filter can imitate a kernel without Landlock.
			filtered, _ := unix.PrctlRetInt(unix.PR_GET_SECCOMP, 0, 0, 0, 0)
			if l.known = filtered == 0 && (errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EOPNOTSUPP)); l.known {
				return nil
			}
			return err
		}
		after, err := own()
		if err != nil {
			return err
		}
		for word := threadCredentials + blobContent; word < threadCredentials+blobContent+blobWords; word++ {
			if before.word(word) != after.word(word) {
				l = domainLocator{known: true, word: word, own: before.word(word)}
				return nil
			}
		}
		return errors.New("the domain is not in the first words of the security blob")
	})
	return l, err
}

// enterDomain puts the calling thread into a new Landlock domain, in which it cannot create block devices.
func enterDomain() error {
	attr := unix.LandlockRulesetAttr{Access_fs: unix.LANDLOCK_ACCESS_FS_MAKE_BLOCK}
	fd, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr.Access_fs), 0)
	if errno != 0 {
		return os.NewSyscallError("landlock_create_ruleset", errno)
	}
	defer unix.Close(int(fd))
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return os.NewSyscallError("prctl", err)
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, fd, 0, 0); errno != 0 {
		return os.NewSyscallError("landlock_restrict_self", errno)
	}
	return nil
}
