package kstate

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// SemaphoreUse is who uses a set of System V semaphores, as far as the kernel knows.
type SemaphoreUse struct {
	Last  []int // of each semaphore the process that has used it last; 0: it has ended, or there was none
	Waits []int // processes with a thread that waits in semop(2)
	Undo  []Undo
}

// An Undo is what is added to semaphores when a process ends (semop(2), SEM_UNDO).
type Undo struct {
	// Owner is whose it is, as Undoes tells it of threads. Those of a process have one, as a rule.
	Owner  uint64
	Adjust []int16 // of each semaphore
}

// Semaphores reads the use of a set. What changes meanwhile may be an error.
func (r *IPCReader) Semaphores(id int) (*SemaphoreUse, error) {
	at, err := r.object(semaphoreIDs, id)
	if err != nil {
		return nil, err
	}
	use, err := r.semaphores(at)
	if err != nil {
		return nil, fmt.Errorf("finding the users of System V semaphore set %d: %w", id, err)
	}
	return use, nil
}

func (r *IPCReader) semaphores(at uint64) (*SemaphoreUse, error) {
	set, err := r.copy(at, r.set)
	if err != nil {
		return nil, err
	}
	const most = 1 << 16
	count := int(r.setCount.Number(set))
	if count > most {
		return nil, errors.New("semaphore count out of range")
	}
	first := at + uint64(r.setSems.Offset())
	sems, err := r.copy(first, structBytes(count)*r.sem)
	if err != nil {
		return nil, err
	}
	use := &SemaphoreUse{Last: make([]int, count)}
	waits := []uint64{at + uint64(r.setAlter.Offset()), at + uint64(r.setConst.Offset())}
	known := make(map[uint64]int)
	for i := range count {
		sem := sems[i*int(r.sem):][:r.sem]
		id := r.semPID.Number(sem)
		if _, ok := known[id]; !ok {
			if known[id], err = r.process(id); err != nil {
				return nil, err
			}
		}
		use.Last[i] = known[id]
		for _, list := range []kmem.Field{r.semAlter, r.semConst} {
			head := first + uint64(i*int(r.sem)+list.Offset())
			if binary.NativeEndian.Uint64(sem[list.Offset():]) != head { // it is not empty
				waits = append(waits, head)
			}
		}
	}
	for _, head := range waits {
		if err := r.waiting(head, r.waiterTask, &use.Waits); err != nil {
			return nil, err
		}
	}
	return use, r.list(at+uint64(r.setUndo.Offset()), r.undoLink, r.undo, func(at uint64, undo []byte) error {
		adjust, err := r.adjustments(at, undo, count)
		use.Undo = append(use.Undo, Undo{Owner: r.undoOwner.Number(undo), Adjust: adjust})
		return err
	})
}

// adjustments are those of a struct sem_undo, behind it or, before Linux 6.10, elsewhere.
func (r *IPCReader) adjustments(at uint64, undo []byte, count int) ([]int16, error) {
	from := at + uint64(r.undoAdjust.Offset())
	if elsewhere := r.undoAdjust.Bytes(undo); len(elsewhere) == 8 {
		from = binary.NativeEndian.Uint64(elsewhere)
	}
	b, err := r.copy(from, structBytes(2*count))
	adjust := make([]int16, count)
	for i := range adjust {
		adjust[i] = int16(binary.NativeEndian.Uint16(b[2*i:]))
	}
	return adjust, err
}

// waiting adds the processes of a list of those that wait, of which a member leads to the thread.
func (r *IPCReader) waiting(head uint64, thread kmem.Field, to *[]int) error {
	return r.list(head, kmem.Field{}, structBytes(thread.Offset()+8), func(_ uint64, waiter []byte) error {
		pid, err := r.processOf(thread.Number(waiter))
		*to = append(*to, pid)
		return err
	})
}

// Undoes tells whose adjustments those of a process are, and of which sets there are some; 0: it has none.
func (r *IPCReader) Undoes(p procfs.Process) (owner uint64, sets []int, err error) {
	_, task, err := r.task(p.Path(fmt.Sprintf("task/%d", p.Living())))
	if err == nil {
		owner, err = r.follow(task, r.taskUndo)
	}
	if err != nil || owner == 0 {
		return 0, nil, err
	}
	return owner, sets, r.list(owner+uint64(r.undoSets.Offset()), kmem.Field{}, r.undo, func(_ uint64, undo []byte) error {
		if set := int32(r.undoSet.Number(undo)); set >= 0 { // it has not been removed
			sets = append(sets, int(set))
		}
		return nil
	})
}

// QueueUse is who uses a System V message queue, as far as the kernel knows.
type QueueUse struct {
	Sender, Receiver int   // who has last sent and received; 0: he has ended, or there was none
	Waits            []int // processes with a thread that waits in msgsnd(2) or msgrcv(2)
}

// Queue reads the use of a queue. What changes meanwhile may be an error.
func (r *IPCReader) Queue(id int) (*QueueUse, error) {
	at, err := r.object(queueIDs, id)
	if err != nil {
		return nil, err
	}
	use := &QueueUse{}
	queue, err := r.copy(at, r.queue)
	if err == nil {
		use.Sender, err = r.process(r.queueSender.Number(queue))
	}
	if err == nil {
		use.Receiver, err = r.process(r.queueReceiver.Number(queue))
	}
	if err == nil {
		err = r.waiting(at+uint64(r.queueSenders.Offset()), r.senderTask, &use.Waits)
	}
	if err == nil {
		err = r.waiting(at+uint64(r.queueReceivers.Offset()), r.receiverTask, &use.Waits)
	}
	if err != nil {
		return nil, fmt.Errorf("finding the users of System V message queue %d: %w", id, err)
	}
	return use, nil
}
