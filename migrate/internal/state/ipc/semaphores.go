package ipc

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// semaphoreSets are those of System V (semget(2)).
var semaphoreSets = sysvKind{
	name: "semaphore set", file: "sem", id: "semid", remove: "-s",
	calls: []int{unix.SYS_SEMOP, unix.SYS_SEMTIMEDOP},
	last: func(d *sysvDump, id int, o sysvObject) []int {
		pids := slices.Clone(d.undone[id])
		// Who likes can make any number, and to ask for each takes a microsecond, also while the tree stands still.
		const most = 1 << 12
		if count := o.number("nsems"); !d.isUsers(o) && o.number("cuid") != 0 {
			if d.strangers+count > most {
				return pids
			}
			d.strangers += count
		}
		for n := 0; ; n++ {
			pid, err := controlSemaphores[byte](id, n, semGetPID, nil)
			if err != nil { // there are no more, or the set is gone
				return pids
			}
			if pid != 0 && !slices.Contains(pids, pid) {
				pids = append(pids, pid)
			}
		}
	},
	look: func(d *sysvDump, id int) ([]int, func() error, error) {
		use, err := d.Readers.IPC.Semaphores(id)
		if err != nil {
			return nil, nil, err
		}
		users := slices.Concat(use.Last, use.Waits)
		for _, u := range use.Undo {
			users = append(users, d.undoer(u.Owner))
		}
		return users, func() error { return d.dumpSemaphores(id, use) }, nil
	},
}

// undoer is the process at whose end something is undone.
func (d *sysvDump) undoer(owner uint64) int {
	if pid, ok := d.undoes[owner]; ok {
		return pid
	}
	all, err := procfs.All()
	if err != nil {
		return kstate.Unseen
	}
	for _, pid := range all {
		if other, _, err := d.Readers.IPC.Undoes(procfs.Process{PID: pid}); err == nil && other == owner {
			return pid
		}
	}
	return kstate.Unseen
}

func (d *sysvDump) dumpSemaphores(id int, use *kstate.SemaphoreUse) error {
	var status semaphoresABI
	values := make([]uint16, len(use.Last))
	_, err := controlSemaphores(id, 0, unix.IPC_STAT, &status)
	if err == nil {
		_, err = controlSemaphores(id, 0, semGetAll, &values[0])
	}
	if err != nil {
		return err
	}
	s := image.SemaphoreSet{SystemV: identify(id, &status.perm), Operated: status.operated != 0, Semaphores: make([]image.Semaphore, len(values))}
	for i, value := range values {
		s.Semaphores[i].Value = int(value)
		if d.isOurs(use.Last[i]) {
			s.Semaphores[i].PID = use.Last[i]
		}
	}
	for _, u := range use.Undo {
		for i, value := range u.Adjust {
			if value != 0 {
				s.Undo = append(s.Undo, image.SemaphoreUndo{PID: d.undoes[u.Owner], Semaphore: i, Value: int(value)})
			}
		}
	}
	d.Image.Semaphores = append(d.Image.Semaphores, s)
	return nil
}

// checkSemaphores reports sets that cannot be made here.
func checkSemaphores(c *kind.Check) {
	for i := range c.Image.Semaphores {
		s := &c.Image.Semaphores[i]
		if err := semaphoresFree(&s.SystemV); err != nil {
			c.Block(migrate.CodeIPC, "remove it from the destination with ipcrm if it is unused, or choose another host", "%v", err)
			continue
		}
		id, _, errno := unix.Syscall(unix.SYS_SEMGET, unix.IPC_PRIVATE, uintptr(len(s.Semaphores)), 0o600)
		if errno != 0 {
			c.Block(migrate.CodeIPC, "raise kernel.sem on the destination, or choose another host", "cannot create a set of %d System V semaphores on the destination: %v", len(s.Semaphores), errno)
			continue
		}
		_ = removeSemaphores(int(id)) // it has just been made
	}
}

func removeSemaphores(id int) error {
	_, err := controlSemaphores[byte](id, 0, unix.IPC_RMID, nil)
	return err
}

// makeSemaphores makes a set as it was. What is undone at the end of a process, only the process itself can bring about, by
// operations that another one takes back at once: so none of them has to wait, and in the end the values are put on top, by who
// has used each last. Commands that set values (SETVAL, SETALL) would make the kernel forget what is to be undone.
func makeSemaphores(r *kind.TreeRestore, s *image.SemaphoreSet) error {
	err := makeIdentified(r, &s.SystemV, "sem_next_id", removeSemaphores, func(b *parasite.Batch) int {
		return b.Call(unix.SYS_SEMGET, uintptr(s.Key), uintptr(len(s.Semaphores)), unix.IPC_CREAT|unix.IPC_EXCL|0o600)
	})
	if err != nil {
		return err
	}
	restoredIPC(r).made.Semaphores = append(restoredIPC(r).made.Semaphores, s.ID)
	all := make(scripts)
	operate := func(pid int, operations ...sembufABI) {
		all.of(r.MakerOf(kind.Peer{PID: pid})).Add(func(b *parasite.Batch) {
			var content []byte
			for i := range operations {
				operations[i].flags |= unix.IPC_NOWAIT // its user can be at it already
				content = append(content, kind.BytesOf(&operations[i])...)
			}
			b.Call(unix.SYS_SEMOP, uintptr(s.ID), b.Bytes(content), uintptr(len(operations)))
		})
	}
	undone := make(map[int]bool)
	for _, u := range s.Undo {
		undone[u.Semaphore] = true
		for left := u.Value; left != 0; {
			const most = 32767 // SEMVMX
			step := max(min(left, most), -most)
			left -= step
			does := sembufABI{number: uint16(u.Semaphore), value: int16(-step), flags: semUndo}
			back := sembufABI{number: uint16(u.Semaphore), value: int16(step)}
			if step > 0 {
				operate(u.PID, back, does)
			} else {
				operate(u.PID, does, back)
			}
		}
	}
	if err := all.run(); err != nil {
		return err
	}
	operated := false
	for i, one := range s.Semaphores {
		switch {
		case one.PID == 0 && one.Value == 0 && !undone[i]:
		case s.Operated:
			operated = true
			operate(one.PID, sembufABI{number: uint16(i), value: int16(one.Value)})
		default:
			all.of(r.MakerOf(kind.Peer{PID: one.PID})).Call(unix.SYS_SEMCTL, uintptr(s.ID), uintptr(i), semSetVal, uintptr(one.Value))
		}
	}
	if s.Operated && !operated {
		operate(0, sembufABI{})
	}
	if err := all.run(); err != nil {
		return err
	}
	status := semaphoresABI{perm: permissionsOf(&s.SystemV)}
	_, err = controlSemaphores(s.ID, 0, unix.IPC_SET, &status)
	return err
}

// scripts are those of several processes.
type scripts map[*kind.ProcessRestore]*kind.Script

func (s scripts) of(r *kind.ProcessRestore) *kind.Script {
	if s[r] == nil {
		s[r] = r.Script()
	}
	return s[r]
}

// run makes what is left of all of them.
func (s scripts) run() error {
	var errs []error
	for r, one := range s {
		errs = append(errs, one.Run())
		delete(s, r)
	}
	return errors.Join(errs...)
}

// makeIdentified makes an object of System V with its identifier, in the name of its creator.
func makeIdentified(r *kind.TreeRestore, o *image.SystemV, next string, remove func(int) error, get func(*parasite.Batch) int) error {
	creator := kind.Peer{UID: o.CreatorUID, GID: o.CreatorGID}
	err := makeSysV(next, o.ID, func() (int, error) { return creator.Get(r.Processes[0].Ctx, r.Processes[0].Shell, get) }, remove)
	if err != nil {
		return fmt.Errorf("creating it: %w", err)
	}
	return nil
}
