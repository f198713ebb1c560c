package file

import (
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// CheckLockWaits reports other processes that wait for a lock of the tree. They would get it when the freeze releases it.
func CheckLockWaits(d *kind.TreeDump, m *image.Image, inTree func(pid int) bool) error {
	if d.Checkpoint || !HasLocks(m) {
		return nil
	}
	waits, err := procfs.LockWaits()
	for _, w := range waits {
		at := slices.IndexFunc(m.Files, func(f image.File) bool {
			return f.Identity != nil && f.Identity.Inode == w.Held.Inode && (len(f.Locks) > 0 || w.Held.PID > 0 && inTree(w.Held.PID))
		})
		if at < 0 || w.PID < 0 || w.Held.Kind == leaseLock {
			continue
		}
		waiter := "a process in another PID namespace"
		if w.PID > 0 {
			if inTree(w.PID) {
				continue
			}
			if _, err := (procfs.Process{PID: w.PID}).Stat(); kind.IsGone(err) { // it may have been in the tree
				continue
			}
			waiter = fmt.Sprint("process ", w.PID)
		}
		d.BlockUnlessAs(d.Consent, migrate.CodeDatabase, migrate.CodeDescriptor, "stop the waiting process, or migrate it too with --with",
			"%s waits for the lock on %s, and would get it during the freeze while its holder still relies on it", waiter, m.Files[at].Path)
	}
	return err
}
