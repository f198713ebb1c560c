package kstate

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// An IPCReader reads what no system call shows of System V semaphores and message queues, and of POSIX message queues, or
// not without taking it out: who uses them, what is undone when processes end, and messages. It walks through the kernel's
// memory. It may be used from any goroutine, and knows the IPC namespace in which it was made.
type IPCReader struct {
	memory    *kmem.Memory
	namespace uint64 // where that lies
	level     uint32 // of our PID namespace, from the initial one down

	fileInode, fileDentry                kmem.Field
	procInode, procPID                   kmem.Field // struct proc_inode
	pid                                  structBytes
	pidLevel, pidTasks, pidNumbers       kmem.Field
	numbers                              structBytes // struct upid
	taskLinks, taskLeader, taskPID       kmem.Field
	taskSpaces, taskUndo, spaceIPC       kmem.Field
	ids                                  structBytes // struct ipc_ids, of which the namespace has one a kind
	spaceIDs, idsHead                    kmem.Field
	node                                 structBytes // struct xa_node
	nodeShift, nodeSlots                 kmem.Field
	perm                                 structBytes // struct kern_ipc_perm
	permID                               kmem.Field
	set                                  structBytes // struct sem_array
	setAlter, setConst, setUndo, setSems kmem.Field
	setCount                             kmem.Field
	sem                                  structBytes
	semPID, semAlter, semConst           kmem.Field
	waiter, undo                         structBytes // struct sem_queue, struct sem_undo
	waiterTask, undoOwner, undoLink      kmem.Field
	undoSet, undoSets, undoAdjust        kmem.Field
	queue                                structBytes // struct msg_queue
	queueSender, queueReceiver           kmem.Field
	queueSenders, queueReceivers         kmem.Field
	senderTask, receiverTask             kmem.Field

	posix posixLayout
}

// Kinds of System V objects (ipc/util.h).
const (
	semaphoreIDs = 0 // IPC_SEM_IDS
	queueIDs     = 1 // IPC_MSG_IDS
	places       = 1 << 15
)

// NewIPCReader loads what it takes. The caller needs CAP_BPF and CAP_PERFMON.
func NewIPCReader() (*IPCReader, error) {
	r := &IPCReader{}
	if err := r.load(); err != nil {
		return nil, errors.Join(fmt.Errorf("preparing to read semaphores and message queues: %w", err), r.Close())
	}
	return r, nil
}

// Close unloads it. It may be nil.
func (r *IPCReader) Close() error {
	if r == nil {
		return nil
	}
	return r.memory.Close()
}

// A finder finds members of the kernel's structs, and keeps what it has not found.
type finder struct {
	types *btf.Spec
	err   error
}

func (s *finder) find(name string, wanted map[string]*kmem.Field) structBytes {
	var of *btf.Struct
	if err := s.types.TypeByName(name, &of); err != nil {
		s.err = errors.Join(s.err, err)
		return 0
	}
	for path, to := range wanted {
		var ok bool
		if *to, ok = kmem.Find(of, path); !ok {
			s.err = errors.Join(s.err, fmt.Errorf("struct %s has no %s", name, path))
		}
	}
	return structBytes(of.Size)
}

func (r *IPCReader) load() error {
	types, err := kmem.Types()
	if err != nil {
		return err
	}
	type fields = map[string]*kmem.Field
	s := &finder{types: types}
	s.find("file", fields{"f_inode": &r.fileInode, "f_path.dentry": &r.fileDentry})
	s.find("proc_inode", fields{"vfs_inode": &r.procInode, "pid": &r.procPID})
	r.pid = s.find("pid", fields{"level": &r.pidLevel, "tasks": &r.pidTasks, "numbers": &r.pidNumbers})
	r.numbers = s.find("upid", nil) // of which the number is the first
	s.find("task_struct", fields{
		"pid_links": &r.taskLinks, "group_leader": &r.taskLeader, "thread_pid": &r.taskPID, "nsproxy": &r.taskSpaces, "sysvsem.undo_list": &r.taskUndo,
	})
	s.find("nsproxy", fields{"ipc_ns": &r.spaceIPC})
	s.find("ipc_namespace", fields{"ids": &r.spaceIDs})
	r.ids = s.find("ipc_ids", fields{"ipcs_idr.idr_rt.xa_head": &r.idsHead})
	r.node = s.find("xa_node", fields{"shift": &r.nodeShift, "slots": &r.nodeSlots})
	r.perm = s.find("kern_ipc_perm", fields{"id": &r.permID})
	r.set = s.find("sem_array", fields{
		"pending_alter": &r.setAlter, "pending_const": &r.setConst, "list_id": &r.setUndo, "sem_nsems": &r.setCount, "sems": &r.setSems,
	})
	r.sem = s.find("sem", fields{"sempid": &r.semPID, "pending_alter": &r.semAlter, "pending_const": &r.semConst})
	r.waiter = s.find("sem_queue", fields{"sleeper": &r.waiterTask})
	r.undo = s.find("sem_undo", fields{"ulp": &r.undoOwner, "list_id": &r.undoLink, "semid": &r.undoSet, "semadj": &r.undoAdjust})
	s.find("sem_undo_list", fields{"list_proc": &r.undoSets})
	r.queue = s.find("msg_queue", fields{
		"q_lspid": &r.queueSender, "q_lrpid": &r.queueReceiver, "q_senders": &r.queueSenders, "q_receivers": &r.queueReceivers,
	})
	s.find("msg_sender", fields{"tsk": &r.senderTask})
	s.find("msg_receiver", fields{"r_tsk": &r.receiverTask})
	r.posix.find(s)
	if s.err != nil {
		return s.err
	}
	if r.memory, err = kmem.NewMemory(types); err != nil {
		return err
	}
	return r.locate()
}

// locate finds the namespaces that the calling thread is in.
func (r *IPCReader) locate() error {
	id, task, err := r.task("/proc/thread-self")
	if err != nil {
		return err
	}
	own, err := r.copy(id, r.pid)
	if err != nil {
		return err
	}
	r.level = uint32(r.pidLevel.Number(own))
	r.namespace, err = r.follow(task, r.taskSpaces, r.spaceIPC)
	return err
}

// task finds a thread by its directory in /proc: its id (struct pid) and itself (struct task_struct).
func (r *IPCReader) task(dir string) (id, task uint64, err error) {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, 0, fmt.Errorf("opening %s: %w", dir, err)
	}
	defer unix.Close(fd)
	inode, err := r.inode(fd)
	if err != nil {
		return 0, 0, err
	}
	if id, err = r.follow(inode-uint64(r.procInode.Offset()), r.procPID); err != nil {
		return 0, 0, err
	}
	first, err := r.follow(id, r.pidTasks) // by id, as the first of its kinds says
	if err == nil && first == 0 {
		err = procfs.ErrGone
	}
	return id, first - uint64(r.taskLinks.Offset()), err
}

// inode is where the struct inode of a descriptor lies.
func (r *IPCReader) inode(fd int) (uint64, error) {
	file, err := r.memory.File(fd)
	if err != nil {
		return 0, err
	}
	return r.follow(file, r.fileInode)
}

// follow follows pointers, each a member of what the one before leads to.
func (r *IPCReader) follow(at uint64, members ...kmem.Field) (uint64, error) {
	for _, f := range members {
		b, err := r.copy(at+uint64(f.Offset()), 8)
		if err != nil {
			return 0, err
		}
		at = binary.NativeEndian.Uint64(b)
	}
	return at, nil
}

func (r *IPCReader) copy(at uint64, size structBytes) ([]byte, error) {
	b := make([]byte, size)
	return b, r.memory.Read(at, b)
}

// list calls f with each element of a list, with where it lies and a copy. They are linked by their first member or the one
// that is named.
func (r *IPCReader) list(head uint64, link kmem.Field, size structBytes, f func(at uint64, element []byte) error) error {
	const most = 1 << 20
	next, err := r.follow(head, kmem.Field{})
	for range most {
		if err != nil || next == head {
			return err
		}
		at := next - uint64(link.Offset())
		var element []byte
		if element, err = r.copy(at, size); err == nil {
			err = f(at, element)
		}
		if err == nil {
			next, err = r.follow(next, kmem.Field{})
		}
	}
	return errors.New("unterminated list in kernel memory")
}

// object finds the part that System V objects have in common (struct kern_ipc_perm), with which they begin. The kernel has
// them by their places, in a tree whose inner nodes are marked in the lowest bits (include/linux/xarray.h).
func (r *IPCReader) object(kind, id int) (uint64, error) {
	entry, err := r.follow(r.namespace+uint64(r.spaceIDs.Offset()+kind*int(r.ids)), r.idsHead)
	for err == nil && entry&3 == 2 {
		var node []byte
		if node, err = r.copy(entry-2, r.node); err != nil {
			break
		}
		slots := r.nodeSlots.Bytes(node)
		at := uint64(id%places) >> r.nodeShift.Number(node) % uint64(len(slots)/8)
		entry = binary.NativeEndian.Uint64(slots[at*8:])
	}
	var perm []byte
	if err == nil {
		perm, err = r.copy(entry, r.perm)
	}
	if err != nil || int(r.permID.Number(perm)) != id {
		return 0, errors.Join(fmt.Errorf("cannot find System V object %d in kernel memory", id), err)
	}
	return entry, nil
}

// process is the process that an id (struct pid) belongs to, as its number here; 0: it has ended, or there was none.
func (r *IPCReader) process(id uint64) (int, error) {
	if id == 0 {
		return 0, nil
	}
	b, err := r.copy(id, r.pid)
	if err != nil {
		return 0, err
	}
	const leaders = 1 // PIDTYPE_TGID (include/linux/pid_types.h)
	if binary.NativeEndian.Uint64(r.pidTasks.Bytes(b)[leaders*8:]) == 0 {
		return 0, nil
	}
	if uint32(r.pidLevel.Number(b)) < r.level {
		return Unseen, nil
	}
	number, err := r.copy(id+uint64(r.pidNumbers.Offset())+uint64(r.level)*uint64(r.numbers), 4)
	return int(binary.NativeEndian.Uint32(number)), err
}

// Unseen is the number of a process that has none here, as it is not in our PID namespace.
const Unseen = -1

// processOf is the process of a thread (struct task_struct).
func (r *IPCReader) processOf(task uint64) (int, error) {
	id, err := r.follow(task, r.taskLeader, r.taskPID)
	if err != nil {
		return 0, err
	}
	return r.process(id)
}
