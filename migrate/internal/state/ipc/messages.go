package ipc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// messageQueues are those of System V (msgget(2)).
var messageQueues = sysvKind{
	name: "message queue", file: "msg", id: "msqid", remove: "-q",
	calls: []int{unix.SYS_MSGSND, unix.SYS_MSGRCV},
	last:  func(_ *sysvDump, _ int, o sysvObject) []int { return []int{o.number("lspid"), o.number("lrpid")} },
	look: func(d *sysvDump, id int) ([]int, func() error, error) {
		use, err := d.Readers.IPC.Queue(id)
		if err != nil {
			return nil, nil, err
		}
		return append(use.Waits, use.Sender, use.Receiver), func() error { return d.dumpMessages(id, use) }, nil
	},
}

func (d *sysvDump) dumpMessages(id int, use *kstate.QueueUse) error {
	var status queueABI
	if err := controlQueue(id, unix.IPC_STAT, &status); err != nil {
		return err
	}
	q := image.MessageQueue{SystemV: identify(id, &status.perm), Bytes: status.bytes, Received: status.received != 0}
	if d.isOurs(use.Sender) {
		q.Sender = use.Sender
	}
	if d.isOurs(use.Receiver) {
		q.Receiver = use.Receiver
	}
	buf := make([]byte, 8+status.held)
	for n := range int64(status.count) {
		length, err := receiveMessage(id, buf, n, msgCopy|unix.IPC_NOWAIT) // which leaves it there
		if errors.Is(err, unix.ENOSYS) {
			d.Block(migrate.CodeProcessState, "try again when the queue is empty, or use a kernel with CONFIG_CHECKPOINT_RESTORE", "this kernel cannot copy the %d messages in System V message queue %d", status.count, id)
			break
		}
		if err != nil {
			return fmt.Errorf("copying message %d of %d: %w", n, status.count, err)
		}
		if d.Inspect { // that it can be done is enough
			break
		}
		q.Messages = append(q.Messages, image.QueuedMessage{Type: int64(binary.NativeEndian.Uint64(buf)), Text: slices.Clone(buf[8 : 8+length])})
	}
	d.Image.Queues = append(d.Image.Queues, q)
	return nil
}

// checkMessages reports queues that cannot be made here.
func checkMessages(c *kind.Check) {
	for i := range c.Image.Queues {
		q := &c.Image.Queues[i]
		if err := queueFree(&q.SystemV); err != nil {
			c.Block(migrate.CodeIPC, "remove it from the destination with ipcrm if it is unused, or choose another host", "%v", err)
			continue
		}
		id, _, errno := unix.Syscall(unix.SYS_MSGGET, unix.IPC_PRIVATE, 0o600, 0)
		if errno != 0 {
			c.Block(migrate.CodeIPC, "raise kernel.msgmni on the destination, or choose another host", "cannot create a System V message queue on the destination: %v", errno)
			continue
		}
		if err := widenQueue(int(id), q.Bytes); err != nil {
			c.Block(migrate.CodePrivilege, "raise kernel.msgmnb on the destination, or give its agent CAP_SYS_RESOURCE", "cannot set the capacity of System V message queue %d to %d bytes: %v", q.ID, q.Bytes, err)
		}
		_ = removeQueue(int(id)) // it has just been made
	}
}

func removeQueue(id int) error { return controlQueue[byte](id, unix.IPC_RMID, nil) }

// widenQueue gives a new queue room for so many bytes, if it has less.
func widenQueue(id int, room uint64) error {
	var status queueABI
	if err := controlQueue(id, unix.IPC_STAT, &status); err != nil || status.bytes >= room {
		return err
	}
	status.bytes = room
	return controlQueue(id, unix.IPC_SET, &status)
}

// makeMessages makes a queue as it was. Who has sent and received last does so again: first a message that is for nothing
// else, if any was ever received, then the last one.
func makeMessages(r *kind.TreeRestore, q *image.MessageQueue) error {
	err := makeIdentified(r, &q.SystemV, "msg_next_id", removeQueue, func(b *parasite.Batch) int {
		return b.Call(unix.SYS_MSGGET, uintptr(q.Key), unix.IPC_CREAT|unix.IPC_EXCL|0o600)
	})
	if err != nil {
		return err
	}
	restoredIPC(r).made.Queues = append(restoredIPC(r).made.Queues, q.ID)
	room := max(q.Bytes, uint64(len(q.Messages))) // which may have been taken away when they were there
	var held uint64
	for _, m := range q.Messages {
		held += uint64(len(m.Text))
	}
	if err := widenQueue(q.ID, max(room, held)); err != nil {
		return fmt.Errorf("setting its capacity to %d bytes: %w", max(room, held), err)
	}
	sender, receiver := r.MakerOf(kind.Peer{PID: q.Sender}), r.MakerOf(kind.Peer{PID: q.Receiver})
	if q.Received {
		if err := sendAs(sender, q.ID, image.QueuedMessage{Type: 1}); err != nil {
			return err
		}
		b := receiver.Batch()
		b.Call(unix.SYS_MSGRCV, uintptr(q.ID), b.Space(8), 0, 0, unix.IPC_NOWAIT)
		if err := b.RunAll(receiver.Ctx); err != nil {
			return fmt.Errorf("receiving as process %d: %w", receiver.Process.PID, err)
		}
	}
	for i, m := range q.Messages {
		err := parasite.ErrBatchFull
		if i == len(q.Messages)-1 {
			err = sendAs(sender, q.ID, m)
		}
		if errors.Is(err, parasite.ErrBatchFull) {
			err = sendMessage(q.ID, append(binary.NativeEndian.AppendUint64(nil, uint64(m.Type)), m.Text...))
		}
		if err != nil {
			return fmt.Errorf("sending message %d of %d: %w", i, len(q.Messages), err)
		}
	}
	status := queueABI{perm: permissionsOf(&q.SystemV), bytes: q.Bytes}
	return controlQueue(q.ID, unix.IPC_SET, &status)
}

// sendAs sends a message in the name of a process. It must fit into a batch.
func sendAs(r *kind.ProcessRestore, queue int, m image.QueuedMessage) error {
	b := r.Batch()
	at := b.Bytes(append(binary.NativeEndian.AppendUint64(nil, uint64(m.Type)), m.Text...))
	b.Call(unix.SYS_MSGSND, uintptr(queue), at, uintptr(len(m.Text)), unix.IPC_NOWAIT)
	if err := b.RunAll(r.Ctx); err != nil {
		return fmt.Errorf("sending as process %d: %w", r.Process.PID, err)
	}
	return nil
}
