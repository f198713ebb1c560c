package ipc

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Semaphores and message queues of System V (sysvipc(7)) belong to nobody: who knows an identifier or a key may use them.
// But the kernel remembers some who have:
//
//	who has used each semaphore last, who has sent and received last
//	at whose end something is undone (semop(2), SEM_UNDO)
//	who waits
//
// What the tree has used, and nobody else of those who live, goes along, and is removed with the source's copy. What others
// have used, too, is in the way. What none of the tree has, stays. There may be some that the tree has made, and of whose
// users none lives: the operator has to say whether they are left over.

// SystemV handles what a tree has of System V beside the shared memory that it has attached.
var SystemV = kind.Process{
	Name:        "System V objects",
	DumpsInTurn: true,
	Dump: func(d *kind.ProcessDump) error {
		if d.Process == &d.Image.Processes[0] {
			d.AtLast(func() error { return dumpSystemV(d.TreeDump) }) // when it is known in what calls all threads wait
		}
		return nil
	},
}

// A sysvKind is semaphores or message queues.
type sysvKind struct {
	name     string
	file, id string // in /proc/sysvipc, and the column of the identifier
	remove   string // option of ipcrm(1)
	calls    []int  // in which threads wait
	// last are the numbers of who has used it last. They may have ended, and others may have their numbers.
	last func(d *sysvDump, id int, o sysvObject) []int
	// look finds out who is known to use one, as long as he lives, and how it gets into the image. It takes longer.
	look func(d *sysvDump, id int) (users []int, dump func() error, err error)
}

// sysvState tracks the use of System V objects during pre-copy.
type sysvState struct {
	noticed map[string]sysvNotice // who has used System V objects while the tree ran
}

var sysvOf = kind.PerMigration(func() *sysvState {
	return &sysvState{noticed: make(map[string]sysvNotice)}
})

func (k *sysvKind) key(id int) string { return k.name + strconv.Itoa(id) }

// A sysvDump looks for the semaphores and queues of a tree.
type sysvDump struct {
	*kind.TreeDump
	pids      []int          // of the tree, those that have ended and were not waited for among them
	uids      []uint32       // the tree's users
	began     int64          // when the tree did, in seconds, or just before
	undoes    map[uint64]int // processes of the tree by whose adjustments they have (SEM_UNDO)
	undone    map[int][]int  // processes of the tree by the sets that they adjust
	strangers int            // how many semaphores of strangers were looked at
}

// sysvNotice is who was seen to use semaphores or a queue.
type sysvNotice struct {
	ours  bool  // one of the tree was, who may have ended since
	users []int // their numbers
}

// NoticeSystemV looks who uses semaphores and queues while the tree runs. The kernel remembers only who was last.
func NoticeSystemV(d *kind.TreeDump, pids []int) error {
	if d.Readers.IPC == nil {
		return nil
	}
	status, _ := procfs.Process{PID: pids[0]}.Status() // if it has ended, so does the migration
	s := &sysvDump{TreeDump: d, pids: pids, uids: status.UIDs[:]}
	return s.each(func(k *sysvKind, id int, o sysvObject) error {
		n, last := sysvOf(d).noticed[k.key(id)], k.last(s, id, o)
		if n.ours || slices.ContainsFunc(last, s.isOurs) {
			if users, _, err := k.look(s, id); err == nil { // else it has changed just now, and is looked at again
				n.ours = n.ours || slices.ContainsFunc(users, s.isOurs)
				last = append(last, users...)
			}
		}
		n.users = slices.Compact(slices.Sorted(slices.Values(slices.Concat(n.users, last))))
		sysvOf(d).noticed[k.key(id)] = n
		return nil
	})
}

func dumpSystemV(d *kind.TreeDump) error {
	s := &sysvDump{TreeDump: d}
	for i := range d.Image.Processes {
		p := &d.Image.Processes[i]
		s.pids, s.uids = append(s.pids, p.PID), append(s.uids, p.Threads[0].Credentials.UIDs[:]...)
		for _, e := range p.Ended {
			s.pids = append(s.pids, e.PID)
		}
	}
	s.began = kind.Beginning(s.pids[0])
	memory, err := sysvObjects("shm")
	if err != nil {
		return err
	}
	for _, o := range memory {
		if o.number("nattch") == 0 && !hasMade(d, o) && s.hasUsed(o) {
			d.Block(migrate.CodeProcessState, fmt.Sprintf("restart the program on the destination, or remove the segment if it is stale (ipcrm -m %d)", o.number("shmid")),
				"the process uses System V shared memory %d, which it did not create and has not attached", o.number("shmid"))
		}
	}
	return s.each(s.dump)
}

// hasUsed reports whether a zombie of the tree created a segment, or one of its processes used it last. A PID that was
// recorded before the tree started belonged to another process.
func (d *sysvDump) hasUsed(segment sysvObject) bool {
	creator := segment.number("cpid")
	if d.isOurs(creator) && !slices.Contains(d.PIDs, creator) && int64(segment.number("ctime")) >= d.began {
		return true
	}
	return d.isOurs(segment.number("lpid")) && int64(max(segment.number("atime"), segment.number("dtime"))) >= d.began
}

// each calls f for all semaphores and queues of the host.
func (d *sysvDump) each(f func(*sysvKind, int, sysvObject) error) error {
	for _, k := range []*sysvKind{&semaphoreSets, &messageQueues} {
		all, err := sysvObjects(k.file)
		if err != nil {
			return err
		}
		if len(all) > 0 && d.undoes == nil {
			d.findUndone()
		}
		for _, o := range all {
			id := o.number(k.id)
			if err := f(k, id, o); err != nil {
				return fmt.Errorf("the System V %s %d: %w", k.name, id, err)
			}
		}
	}
	return nil
}

// findUndone finds out what is undone at the end of the tree's processes.
func (d *sysvDump) findUndone() {
	d.undoes, d.undone = make(map[uint64]int), make(map[int][]int)
	if d.Readers.IPC == nil {
		return
	}
	for _, pid := range d.pids {
		owner, sets, err := d.Readers.IPC.Undoes(procfs.Process{PID: pid})
		if err != nil || len(sets) == 0 { // it has ended
			continue
		}
		if other, ok := d.undoes[owner]; ok {
			d.Block(migrate.CodeSharedKernel, kind.WithoutSharing, "process %d shares its semaphore undo list (SEM_UNDO) with process %d", pid, other)
		}
		d.undoes[owner] = pid
		for _, set := range sets {
			d.undone[set] = append(d.undone[set], pid)
		}
	}
}

// dump puts one into the image if it is the tree's.
func (d *sysvDump) dump(k *sysvKind, id int, o sysvObject) error {
	noticed, last := sysvOf(d).noticed[k.key(id)], k.last(d, id, o)
	ours, made := noticed.ours || d.waitsAt(k, id), d.mayHaveMade(o)
	seen := ours || slices.ContainsFunc(last, d.isOurs)
	if !seen && !made {
		return nil
	}
	leftOver := fmt.Sprintf("remove the object if it is stale (ipcrm %s %d)", k.remove, id)
	if d.Readers.IPC == nil {
		if seen {
			d.Block(migrate.CodeProcessState, "use a kernel with BTF (CONFIG_DEBUG_INFO_BTF)", "cannot determine on this kernel which other processes use System V %s %d", k.name, id)
		} else {
			d.BlockUnless(d.Consent, migrate.CodeDegraded, "use a kernel with BTF (CONFIG_DEBUG_INFO_BTF), or "+leftOver, "System V %s %d may belong to the process but would not be migrated: its users cannot be determined on this kernel", k.name, id)
		}
		return nil
	}
	users, dump, err := k.look(d, id)
	switch {
	case err != nil && seen: // others have changed it just now
		return fmt.Errorf("%w: %w", kind.ErrTryAgain, err)
	case err != nil:
		return nil
	}
	ours = ours || slices.ContainsFunc(users, d.isOurs)
	for _, pid := range noticed.users {
		if !slices.Contains(last, pid) && !hasEnded(pid) { // of who is still among the last, look has told
			users = append(users, pid)
		}
	}
	other := slices.IndexFunc(users, func(pid int) bool { return pid != 0 && pid != os.Getpid() && !d.isOurs(pid) })
	switch {
	case ours && other >= 0:
		d.Block(migrate.CodeOutsideEnd, "stop the other process, or "+leftOver, "System V %s %d is used by both the process and %s", k.name, id, nameOf(users[other]))
	case ours:
		if !made {
			d.BlockUnless(d.Consent, migrate.CodeDegraded, "make sure that no other process needs it", "System V %s %d would be migrated, but it predates the process or belongs to another user, so other processes may use it", k.name, id)
		}
		if o.number("key") != unix.IPC_PRIVATE {
			d.Warn(migrate.CodeDegraded, "", "changes that other processes make to System V %s %d during the freeze will be lost", k.name, id)
		}
		return dump()
	case !made: // who has used them had the number of one of the tree
	case other < 0:
		d.BlockUnless(d.Consent, migrate.CodeDegraded, leftOver, "System V %s %d may belong to the process but would not be migrated: its last user has exited", k.name, id)
	default:
		d.Warn(migrate.CodeDegraded, "", "System V %s %d is not migrated: the process may use it, but its last user was %s", k.name, id, nameOf(users[other]))
	}
	return nil
}

func hasEnded(pid int) bool {
	stat, err := procfs.Process{PID: pid}.Stat()
	return err != nil || stat.Exiting()
}

// isOurs reports a process of the tree.
func (d *sysvDump) isOurs(pid int) bool { return slices.Contains(d.pids, pid) }

// waitsAt reports whether a thread of the tree waits at one.
func (d *sysvDump) waitsAt(k *sysvKind, id int) bool {
	return slices.ContainsFunc(d.Image.Processes, func(p image.Process) bool {
		return slices.ContainsFunc(p.Threads, func(t image.Thread) bool {
			return t.Call != nil && slices.Contains(k.calls, t.Call.Nr) && int(int32(t.Call.Args[0])) == id
		})
	})
}

// mayHaveMade reports whether the tree may have made one: a user who is in it has, since it began.
func (d *sysvDump) mayHaveMade(o sysvObject) bool {
	return d.isUsers(o) && int64(o.number("ctime")) >= d.began
}

// isUsers reports that a user who is in the tree has made one.
func (d *sysvDump) isUsers(o sysvObject) bool {
	return slices.Contains(d.uids, uint32(o.number("cuid")))
}

func nameOf(pid int) string {
	if pid == kstate.Unseen {
		return "an unidentified process or thread"
	}
	return fmt.Sprintf("process %d", pid)
}

// A sysvObject is a line of a file in /proc/sysvipc.
type sysvObject struct{ columns, values []string }

// number is what stands in a column.
func (o *sysvObject) number(column string) int {
	i := slices.Index(o.columns, column)
	if i < 0 || i >= len(o.values) {
		return 0
	}
	n, _ := strconv.Atoi(o.values[i]) // they all are numbers
	return n
}

func sysvObjects(kind string) ([]sysvObject, error) {
	text, err := procfs.ReadFile("/proc/sysvipc/" + kind)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil // not in this kernel
	}
	if err != nil {
		return nil, err
	}
	header, lines, _ := strings.Cut(string(text), "\n")
	columns := strings.Fields(header)
	var all []sysvObject
	for line := range strings.Lines(lines) {
		all = append(all, sysvObject{columns, strings.Fields(line)})
	}
	return all, nil
}

// identify reads what a System V object is beside its content.
func identify(id int, p *unix.SysvIpcPerm) image.SystemV {
	return image.SystemV{ID: id, Key: p.Key, Mode: p.Mode & 0o777, UID: p.Uid, GID: p.Gid, CreatorUID: p.Cuid, CreatorGID: p.Cgid}
}

// permissionsOf is the part of an object's status that can be set.
func permissionsOf(o *image.SystemV) unix.SysvIpcPerm {
	return unix.SysvIpcPerm{Uid: o.UID, Gid: o.GID, Mode: o.Mode}
}

// places is how many objects of a kind there can be, each with an identifier whose lower part is its place (ipc/util.h, IPCMNI_SHIFT).
const places = 1 << 15

// sysvFree tells what is in the way of an object here: one with its key, or in its place.
func sysvFree(file, column string, id int, key int32) error {
	all, err := sysvObjects(file)
	if err != nil {
		return err
	}
	for _, o := range all {
		other := o.number(column)
		if other%places == id%places {
			return fmt.Errorf("ID %d already occupies its slot on the destination", other)
		}
		if key != unix.IPC_PRIVATE && o.number("key") == int(key) {
			return fmt.Errorf("ID %d already uses its key %#x on the destination", other, key)
		}
	}
	return nil
}

// makingSysV is held from the wish for an identifier until somebody has it.
var makingSysV sync.Mutex

// makeSysV makes an object that gets the identifier that it is to have.
func makeSysV(next string, wanted int, get func() (int, error), remove func(int) error) error {
	makingSysV.Lock()
	defer makingSysV.Unlock()
	for again := true; ; again = false {
		// Privileged, and for the next one that is made alone (Documentation/admin-guide/sysctl/kernel.rst).
		if err := os.WriteFile("/proc/sys/kernel/"+next, []byte(strconv.Itoa(wanted)), 0); err != nil {
			return err
		}
		id, err := get()
		if err != nil || id == wanted {
			return err
		}
		// Its place is taken, or another program's was the next one.
		if err := remove(id); err != nil || !again {
			return errors.Join(fmt.Errorf("its ID is in use; the kernel assigned %d instead", id), err)
		}
	}
}
