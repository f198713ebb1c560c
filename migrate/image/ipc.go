package image

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// SystemV is what semaphores and message queues of System V have in common (sysvipc(7)).
type SystemV struct {
	ID         int    `cbor:"id"`
	Key        int32  `cbor:"key"`
	Mode       uint32 `cbor:"mode"`
	UID        uint32 `cbor:"uid"`
	GID        uint32 `cbor:"gid"`
	CreatorUID uint32 `cbor:"creator_uid"`
	CreatorGID uint32 `cbor:"creator_gid"`
}

// A SemaphoreSet is one of System V (semget(2)).
type SemaphoreSet struct {
	SystemV
	// Operated: somebody has called semop(2), from which programs tell that it has been initialized (sem_otime).
	Operated   bool            `cbor:"operated"`
	Semaphores []Semaphore     `cbor:"semaphores"`
	Undo       []SemaphoreUndo `cbor:"undo"`
}

// A Semaphore is one of a set.
type Semaphore struct {
	_     struct{} `cbor:",toarray"`
	Value int
	PID   int // the process that has used it last; 0: it has ended, or there was none
}

// SemaphoreUndo is what is added to a semaphore when a process ends (semop(2), SEM_UNDO).
type SemaphoreUndo struct {
	PID       int `cbor:"pid"`
	Semaphore int `cbor:"semaphore"` // its place in the set
	Value     int `cbor:"value"`
}

// A MessageQueue is one of System V (msgget(2)).
type MessageQueue struct {
	SystemV
	Bytes    uint64          `cbor:"bytes"`    // how many fit into it (msg_qbytes)
	Sender   int             `cbor:"sender"`   // the process that has sent last; 0: it has ended, or there was none
	Receiver int             `cbor:"receiver"` // likewise
	Received bool            `cbor:"received"` // somebody has
	Messages []QueuedMessage `cbor:"messages"`
}

// MaxQueuedMessage is the longest that any queue takes (HARD_MSGSIZEMAX, include/linux/ipc_namespace.h).
const MaxQueuedMessage = 16 << 20

// A QueuedMessage waits in a message queue.
type QueuedMessage struct {
	_    struct{} `cbor:",toarray"`
	Type int64    // of POSIX queues: its priority
	Text []byte
}

// A PosixQueue is a message queue of POSIX (mq_overview(7)) that the tree has open.
type PosixQueue struct {
	Inode    uint64          `cbor:"inode"`
	Name     string          `cbor:"name"` // without the slash
	Removed  bool            `cbor:"removed"`
	Mode     uint32          `cbor:"mode"`
	UID      uint32          `cbor:"uid"`
	GID      uint32          `cbor:"gid"`
	Most     int             `cbor:"most"`  // how many messages it takes
	Bytes    int             `cbor:"bytes"` // of one, at most
	Messages []QueuedMessage `cbor:"messages"`
	Notifies *Notification   `cbor:"notifies,omitempty"`
}

// A Notification is who is told of the next message in an empty queue (mq_notify(3)).
type Notification struct {
	PID    int    `cbor:"pid"`
	Way    int    `cbor:"way"`    // SIGEV_NONE, SIGEV_SIGNAL
	Signal int    `cbor:"signal"` // with SIGEV_SIGNAL, as Value
	Value  uint64 `cbor:"value"`
}

// Bounds of ipc/sem.c and include/uapi/linux/mqueue.h.
const (
	maxSemaphore   = 32767 // SEMVMX
	maxSemaphores  = 1 << 16
	maxPriority    = 32768 // MQ_PRIO_MAX
	maxPosixQueued = 65536 // HARD_MSGMAX
	maxName        = 255
)

func (o *SystemV) validate() error {
	if o.ID < 0 || o.ID > math.MaxInt32 {
		return invalid("ID %d is out of range", o.ID)
	}
	return nil
}

// validateIPC checks semaphores and queues. PIDs are those of the image's processes, or 0.
func (m *Image) validateIPC() error {
	pids := map[int]bool{0: true}
	for i := range m.Processes {
		pids[m.Processes[i].PID] = true
		for _, e := range m.Processes[i].Ended {
			pids[e.PID] = true
		}
	}
	for i := range m.Semaphores {
		if err := m.Semaphores[i].validate(pids); err != nil {
			return fmt.Errorf("semaphore set %d: %w", i, err)
		}
	}
	for i := range m.Queues {
		q := &m.Queues[i]
		if err := q.validate(); err != nil {
			return fmt.Errorf("message queue %d: %w", i, err)
		}
		if !pids[q.Sender] || !pids[q.Receiver] || slices.ContainsFunc(q.Messages, func(t QueuedMessage) bool { return t.Type < 1 || len(t.Text) > MaxQueuedMessage }) {
			return invalid("message queue %d has an invalid message, sender (%d) or receiver (%d)", i, q.Sender, q.Receiver)
		}
	}
	for i := range m.PosixQueues {
		if err := m.PosixQueues[i].validate(pids); err != nil {
			return fmt.Errorf("POSIX message queue %d: %w", i, err)
		}
	}
	return nil
}

func (s *SemaphoreSet) validate(pids map[int]bool) error {
	if err := s.SystemV.validate(); err != nil {
		return err
	}
	if len(s.Semaphores) == 0 || len(s.Semaphores) > maxSemaphores {
		return invalid("semaphore count %d is out of range", len(s.Semaphores))
	}
	for _, one := range s.Semaphores {
		if one.Value < 0 || one.Value > maxSemaphore || !pids[one.PID] {
			return invalid("a semaphore has an invalid value (%d) or process (%d)", one.Value, one.PID)
		}
	}
	for _, u := range s.Undo {
		if u.PID == 0 || !pids[u.PID] || u.Semaphore < 0 || u.Semaphore >= len(s.Semaphores) || u.Value < -maxSemaphore-1 || u.Value > maxSemaphore {
			return invalid("invalid undo entry %d for semaphore %d of %d in process %d", u.Value, u.Semaphore, len(s.Semaphores), u.PID)
		}
	}
	return nil
}

func (q *PosixQueue) validate(pids map[int]bool) error {
	if q.Name == "" || len(q.Name) > maxName || q.Name == "." || q.Name == ".." || strings.ContainsAny(q.Name, "/\x00") {
		return invalid("invalid name %q", q.Name)
	}
	if q.Most < 1 || q.Most > maxPosixQueued || q.Bytes < 1 || q.Bytes > MaxQueuedMessage || len(q.Messages) > q.Most {
		return invalid("queue size out of range: %d of %d messages, %d bytes each", len(q.Messages), q.Most, q.Bytes)
	}
	for _, t := range q.Messages {
		if t.Type < 0 || t.Type >= maxPriority || len(t.Text) > q.Bytes {
			return invalid("message size %d or priority %d is out of range", len(t.Text), t.Type)
		}
	}
	if n := q.Notifies; n != nil && (n.PID == 0 || !pids[n.PID] || n.Signal < 0 || n.Signal > maxSignal) {
		return invalid("invalid notification: signal %d for process %d", n.Signal, n.PID)
	}
	return nil
}
