package ipc

import (
	"structs"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Commands of semctl(2) and msgctl(2), and flags of msgrcv(2) and semop(2), that x/sys/unix lacks (include/uapi/linux/sem.h, msg.h).
const (
	semGetPID = 11
	semGetAll = 13
	semSetVal = 16
	msgCopy   = 0o40000
	semUndo   = 0x1000
)

// semaphoresABI is struct semid64_ds (arch/x86/include/uapi/asm/sembuf.h).
type semaphoresABI struct {
	_        structs.HostLayout
	perm     unix.SysvIpcPerm
	operated int64 // when semop(2) was called last
	_        uint64
	changed  int64
	_        uint64
	count    uint64
	_        [2]uint64
}

// queueABI is struct msqid64_ds (include/uapi/asm-generic/msgbuf.h).
type queueABI struct {
	_                       structs.HostLayout
	perm                    unix.SysvIpcPerm
	sent, received, changed int64 // when
	held, count             uint64
	bytes                   uint64
	sender, receiver        int32
	_                       [2]uint64
}

// sembufABI is struct sembuf (include/uapi/linux/sem.h).
type sembufABI struct {
	_      structs.HostLayout
	number uint16
	value  int16
	flags  int16
}

func controlSemaphores[T any](id, number, command int, v *T) (int, error) {
	n, _, errno := unix.Syscall6(unix.SYS_SEMCTL, uintptr(id), uintptr(number), uintptr(command), uintptr(unsafe.Pointer(v)), 0, 0)
	return int(n), errorOf(errno)
}

func controlQueue[T any](id, command int, v *T) error {
	_, _, errno := unix.Syscall(unix.SYS_MSGCTL, uintptr(id), uintptr(command), uintptr(unsafe.Pointer(v)))
	return errorOf(errno)
}

// receiveMessage receives a message into a buffer that begins with its type, and returns the length of its text.
func receiveMessage(id int, buf []byte, which int64, flags int) (int, error) {
	n, _, errno := unix.Syscall6(unix.SYS_MSGRCV, uintptr(id), uintptr(unsafe.Pointer(unsafe.SliceData(buf))), uintptr(len(buf)-8), uintptr(which), uintptr(flags), 0)
	return int(n), errorOf(errno)
}

// sendMessage sends one from such a buffer.
func sendMessage(id int, buf []byte) error {
	_, _, errno := unix.Syscall6(unix.SYS_MSGSND, uintptr(id), uintptr(unsafe.Pointer(unsafe.SliceData(buf))), uintptr(len(buf)-8), unix.IPC_NOWAIT, 0, 0)
	return errorOf(errno)
}

// posixAttributes are struct mq_attr (include/uapi/linux/mqueue.h).
type posixAttributes struct {
	_                         structs.HostLayout
	flags, most, bytes, count int64
	_                         [4]int64
}

// openQueue opens a POSIX message queue; a new one has attributes.
func openQueue(name string, flags int, mode uint32, a *posixAttributes) (int, error) {
	path, err := unix.BytePtrFromString(name)
	if err != nil {
		return 0, err
	}
	fd, _, errno := unix.Syscall6(unix.SYS_MQ_OPEN, uintptr(unsafe.Pointer(path)), uintptr(flags), uintptr(mode), uintptr(unsafe.Pointer(a)), 0, 0)
	return int(fd), errorOf(errno)
}

func unlinkQueue(name string) error {
	path, err := unix.BytePtrFromString(name)
	if err != nil {
		return err
	}
	_, _, errno := unix.Syscall(unix.SYS_MQ_UNLINK, uintptr(unsafe.Pointer(path)), 0, 0)
	return errorOf(errno)
}

func queueAttributes(fd int) (a posixAttributes, err error) {
	_, _, errno := unix.Syscall(unix.SYS_MQ_GETSETATTR, uintptr(fd), 0, uintptr(unsafe.Pointer(&a)))
	return a, errorOf(errno)
}

func sendQueue(fd int, text []byte, priority int64) error {
	_, _, errno := unix.Syscall6(unix.SYS_MQ_TIMEDSEND, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(text))), uintptr(len(text)), uintptr(priority), 0, 0)
	return errorOf(errno)
}

// errorOf is nil for 0, which an interface with an errno in it would not be.
func errorOf(errno unix.Errno) error {
	if errno != 0 {
		return errno
	}
	return nil
}
