package postcopy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/parasite"
)

// KeeperName is the name of the processes that hold userfaultfds during post-copy.
const KeeperName = "pagurus-pages"

// The keeper's descriptors. The first userfaultfds follow, between two sets of tripwires.
const (
	slotRequests = iota
	slotLog
	slotAgent // the agent's end of slotRequests, for the next agent
	slotAnchorSend
	slotAnchorReceive
	slotsFixed
)

// Operations in the log. The keeper writes the system calls, and the agent the others.
const (
	opRead        = unix.SYS_READ
	opClose       = unix.SYS_CLOSE
	opMissing     = 1<<16 + iota // Missing, first
	opSpace                      // the slot's space and regions
	opPlaced                     // ranges that no process lacks any more
	opHeldBatch                  // ends the slot's batch of events, with batch.inherited
	opUnheldBatch                // likewise, if some caller was not held
	opWiped                      // precedes the end of a batch, with batch.wiped
)

// keeperTimeout only catches a keeper that somebody has stopped.
const keeperTimeout = time.Minute

// spareTripwires is how many children can be guarded at a time. A running keeper cannot be given more pipes.
const spareTripwires = 64

// Descriptors is how many descriptors to reserve for a Pager before the freeze.
const Descriptors = 8 * spareTripwires

// A record is an entry of the log, in the format of [parasite.StartReader].
type record struct {
	op     uint32
	slot   int
	id     uint64
	result int64
	data   []byte
}

func (r record) encode() []byte {
	le := binary.LittleEndian
	head := le.AppendUint64(le.AppendUint64(le.AppendUint32(le.AppendUint32(nil, r.op), uint32(r.slot)), r.id), uint64(len(r.data)))
	return append(head, r.data...)
}

func decodeRecord(data []byte) (r record, rest []byte, err error) {
	if len(data) < parasite.ReaderHeaderBytes {
		return r, nil, io.ErrUnexpectedEOF
	}
	le := binary.LittleEndian
	r = record{op: le.Uint32(data), slot: int(int32(le.Uint32(data[4:]))), id: le.Uint64(data[8:]), result: int64(le.Uint64(data[16:]))}
	if data = data[parasite.ReaderHeaderBytes:]; r.result > int64(len(data)) {
		return r, nil, io.ErrUnexpectedEOF
	}
	r.data = data[:max(r.result, 0)]
	return r, data[len(r.data):], nil
}

// keeperID identifies a keeper to the next agent.
type keeperID struct {
	PID       int    `json:"pid"`
	Start     uint64 `json:"start"`
	Tripwires []int  `json:"tripwires"` // slots
}

// A keeper is the agent's handle to the process.
//
// A tripwire is a pipe whose ends both send SIGKILL to a migrated process or its process group when the other
// end is closed for the last time. The agent and the keeper hold both ends, so it fires
// just when the userfaultfds are released. There is one on each side of these in the
// keeper's table, because the kernel's order of closing descriptors varies.
type keeper struct {
	id        keeperID
	pidfd     int
	socket    *os.File
	log       *os.File
	tripwires []int
	anchors   []int // the ends of a socketpair; see anchor
	calls     uint64
	reply     [parasite.ReaderHeaderBytes + parasite.ReaderDataBytes]byte
}

// startKeeper starts a keeper in a cgroup, and returns the slot of the first of the userfaultfds.
func startKeeper(group string, pids, userfaultfds []int) (_ *keeper, first int, err error) {
	k := &keeper{pidfd: -1, calls: rand.Uint64()}
	defer func() {
		if err != nil {
			k.stop()
		}
	}()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, 0, err
	}
	defer unix.Close(ends[0])
	err = unix.SetNonblock(ends[1], true)
	if k.socket = os.NewFile(uintptr(ends[1]), KeeperName); err != nil {
		return nil, 0, err
	}
	log, err := unix.MemfdCreate(KeeperName, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, 0, err
	}
	k.log = os.NewFile(uintptr(log), KeeperName)
	if _, err := unix.FcntlInt(uintptr(log), unix.F_SETFL, unix.O_APPEND); err != nil {
		return nil, 0, err
	}
	anchors, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, 0, err
	}
	k.anchors = anchors[:]
	owners := slices.Clone(pids)
	for _, pid := range pids {
		owners = append(owners, -pid) // any process group that it leads, now or later, and so its future children
	}
	owners = append(owners, make([]int, spareTripwires)...)
	for _, owner := range slices.Concat(owners, owners) {
		if err := k.addTripwire(owner); err != nil {
			return nil, 0, err
		}
	}
	half := len(k.tripwires) / 2
	files := slices.Concat([]int{ends[0], log, ends[1]}, k.anchors, k.tripwires[:half], userfaultfds, k.tripwires[half:])
	for slot, fd := range files {
		if slices.Contains(k.tripwires, fd) {
			k.id.Tripwires = append(k.id.Tripwires, slot)
		}
	}
	if k.id.PID, err = startIn(group, files); err != nil {
		return nil, 0, err
	}
	if k.pidfd, err = unix.PidfdOpen(k.id.PID, 0); err != nil {
		return nil, 0, errors.Join(err, unix.Kill(k.id.PID, unix.SIGKILL))
	}
	// Each child of the migrated processes takes a descriptor.
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) == nil {
		_ = unix.Prlimit(k.id.PID, unix.RLIMIT_NOFILE, &limit, nil) // the inherited limit usually suffices
	}
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", k.id.PID), []byte("-1000"), 0) // it is tiny in any case
	stat, err := procfs.Process{PID: k.id.PID}.Stat()
	k.id.Start = stat.StartTime
	return k, slotsFixed + half, err
}

func (k *keeper) addTripwire(owner int) error {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return err
	}
	k.tripwires = append(k.tripwires, ends[:]...)
	for _, fd := range ends {
		for _, call := range [][2]int{{unix.F_SETOWN, owner}, {unix.F_SETSIG, int(unix.SIGKILL)}, {unix.F_SETFL, unix.O_ASYNC}} {
			if _, err := unix.FcntlInt(uintptr(fd), call[0], call[1]); err != nil {
				return err
			}
		}
	}
	return nil
}

// startIn starts the process in a cgroup, which a sweep may remove while it is empty.
func startIn(group string, files []int) (pid int, err error) {
	for range 10 {
		var dir *os.File
		if err = os.MkdirAll(group, 0o755); err == nil {
			dir, err = os.Open(group)
		}
		if err == nil {
			pid, err = parasite.StartReader(KeeperName, dir, files...)
			_ = dir.Close() // only read
		}
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENODEV) {
			break
		}
	}
	return pid, err
}

var errNoKeeper = errors.New("the " + KeeperName + " helper process was killed")

// findKeeper attaches to the keeper of an earlier agent.
func findKeeper(id keeperID) (*keeper, error) {
	pidfd, err := unix.PidfdOpen(id.PID, 0)
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
		return nil, errNoKeeper
	}
	if err != nil {
		return nil, err
	}
	k := &keeper{id: id, pidfd: pidfd, calls: rand.Uint64()}
	stat, err := procfs.Process{PID: id.PID}.Stat()
	if errors.Is(err, procfs.ErrGone) || err == nil && (stat.StartTime != id.Start || stat.Exiting()) {
		err = errNoKeeper
	}
	for _, slot := range append([]int{slotAgent, slotLog, slotAnchorSend, slotAnchorReceive}, id.Tripwires...) {
		var fd int
		if err == nil {
			fd, err = k.duplicate(slot)
		}
		switch {
		case err != nil:
			k.close()
			return nil, err
		case slot == slotAgent:
			k.socket = os.NewFile(uintptr(fd), KeeperName)
		case slot == slotLog:
			k.log = os.NewFile(uintptr(fd), KeeperName)
		case slot < slotsFixed:
			k.anchors = append(k.anchors, fd)
		default:
			k.tripwires = append(k.tripwires, fd)
		}
	}
	return k, nil
}

func (k *keeper) duplicate(slot int) (int, error) { return unix.PidfdGetfd(k.pidfd, slot, 0) }

// call has the keeper make a system call. The record is valid until the next call.
// After errNoKeeper the call was not made; after any other error that is unknown.
func (k *keeper) call(op uint32, slot int) (record, error) {
	k.calls++
	_ = k.socket.SetDeadline(time.Now().Add(keeperTimeout)) // a closed socket fails below
	_, err := k.socket.Write(record{op: op, slot: slot, id: k.calls}.encode()[:parasite.ReaderRequestBytes])
	for err == nil {
		var n int
		var r record
		if n, err = k.socket.Read(k.reply[:]); err == nil {
			r, _, err = decodeRecord(k.reply[:n])
		}
		if err == nil && r.id == k.calls { // any other reply was for an earlier agent
			return r, nil
		}
	}
	if errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) { // the latter: it died with the request unread
		return record{}, errNoKeeper
	}
	return record{}, fmt.Errorf("the %s helper process failed: %w", KeeperName, err)
}

// append adds a record of the agent's to the log, whole or not at all.
func (k *keeper) append(r record) error {
	n, err := k.log.Write(r.encode())
	if info, statErr := k.log.Stat(); err != nil && n > 0 && statErr == nil {
		_ = k.log.Truncate(info.Size() - int64(n)) // or the replay fails
	}
	return err
}

// history returns the whole log, once the keeper has finished any call of an earlier agent.
func (k *keeper) history() ([]byte, error) {
	if _, err := k.call(opClose, -1); err != nil {
		return nil, err
	}
	return io.ReadAll(io.NewSectionReader(k.log, 0, 1<<62))
}

// anchor keeps the userfaultfds of exactly these spaces in flight (SCM_RIGHTS) on a socketpair.
// An exiting process releases such files after those in its own table, so the tripwires fire
// before a waiting thread is woken. A failure only loses that order.
func (k *keeper) anchor(spaces []*space) {
	const maxRights = 253 // SCM_MAX_FD, include/net/scm.h
	data := make([]byte, 1)
	for n := 1; n > 0; {
		n, _ = unix.Read(k.anchors[1], data) // discards the descriptors
	}
	for some := range slices.Chunk(spaces, maxRights) {
		var fds []int
		for _, s := range some {
			fds = append(fds, s.file.FD())
		}
		_ = unix.Sendmsg(k.anchors[0], data, unix.UnixRights(fds...), nil, 0)
	}
}

// guard assigns spare tripwires to a new child, which may leave its process group. They are free again once it is gone.
func (k *keeper) guard(pid int) {
	half := len(k.tripwires) / 2
	for i := half - 2*spareTripwires; i >= 0 && i < half; i += 2 {
		if owner, err := unix.FcntlInt(uintptr(k.tripwires[i]), unix.F_GETOWN, 0); err == nil && owner == 0 {
			for _, end := range []int{i, i + 1, half + i, half + i + 1} {
				_, _ = unix.FcntlInt(uintptr(k.tripwires[end]), unix.F_SETOWN, pid) // it may have exited
			}
			return
		}
	}
}

// guarded returns the processes that have tripwires, whatever cgroup they are in by now.
func (k *keeper) guarded() (pids []int) {
	for ends := range slices.Chunk(k.tripwires[:len(k.tripwires)/2], 2) {
		if pid, err := unix.FcntlInt(uintptr(ends[0]), unix.F_GETOWN, 0); err == nil && pid > 0 { // 0 once it is gone
			pids = append(pids, pid)
		}
	}
	return pids
}

// trip kills the processes and process groups that have tripwires.
func (k *keeper) trip() {
	for ends := range slices.Chunk(k.tripwires, 2) {
		_, _ = unix.Write(ends[1], []byte{0}) // signals the owner of the other end
	}
}

// stop disarms the tripwires, kills the keeper and closes the handle.
func (k *keeper) stop() {
	for _, fd := range k.tripwires {
		_, _ = unix.FcntlInt(uintptr(fd), unix.F_SETFL, 0) // cannot fail on a pipe
	}
	if k.pidfd >= 0 && unix.PidfdSendSignal(k.pidfd, unix.SIGKILL, nil, 0) == nil {
		exited := []unix.PollFd{{Fd: int32(k.pidfd), Events: unix.POLLIN}}
		for _, err := unix.Poll(exited, -1); errors.Is(err, unix.EINTR); {
			_, err = unix.Poll(exited, -1)
		}
		_ = unix.Waitid(unix.P_PIDFD, k.pidfd, new(unix.Siginfo), unix.WEXITED|unix.WNOHANG, nil) // unless an earlier agent started it
	}
	k.close()
}

// close closes the handle and leaves the keeper running.
func (k *keeper) close() {
	for _, fd := range slices.Concat(k.tripwires, k.anchors, []int{k.pidfd}) {
		_ = unix.Close(fd)
	}
	_, _ = k.socket.Close(), k.log.Close()
}
