package image

import "slices"

// A tree in a PID namespace of its own has two ids for each thread: the one that it knows, and its host's (pid_namespaces(7)). What
// crosses has the tree's. Each half of a migration works with its host's, and renumbers at its door.
//
// Ids that only the tree itself reads are always its own: those in signals, in clocks of processor time, and in paths of /proc.

// A Numbering tells one id of a process, thread, group or session by the other; 0 if there is none. It is not asked for 0.
// Nil leaves all as they are.
type Numbering func(id int) int

// Of is the other id.
func (n Numbering) Of(id int) int {
	if n == nil || id == 0 {
		return id
	}
	return n(id)
}

func (n Numbering) set(ids ...*int) {
	for _, id := range ids {
		*id = n.Of(*id)
	}
}

// changeEach puts a copy in the place of a list, and has f change its elements.
func changeEach[T any](list *[]T, f func(*T)) {
	*list = slices.Clone(*list)
	for i := range *list {
		f(&(*list)[i])
	}
}

// changed is a copy that f has changed; nil of nil.
func changed[T any](original *T, f func(*T)) *T {
	if original == nil {
		return nil
	}
	c := *original
	f(&c)
	return &c
}

// Renumbered is the image with the other ids. It has all else in common with m, which stays as it is.
func (m *Image) Renumbered(n Numbering) *Image {
	if n == nil {
		return m
	}
	return changed(m, func(m *Image) {
		changeEach(&m.Processes, func(p *Process) {
			n.set(&p.PID, &p.PPID, &p.PGID, &p.SID)
			changeEach(&p.Threads, func(t *Thread) { n.set(&t.TID) })
			changeEach(&p.Ended, func(e *Ended) { n.set(&e.PID, &e.PGID, &e.SID) })
			changeEach(&p.Timers, func(t *Timer) { n.set(&t.Thread) })
		})
		changeEach(&m.Files, func(f *File) {
			n.set(&f.Of)
			changeEach(&f.Locks, func(l *Lock) { n.set(&l.Owner) })
			f.Owner = changed(f.Owner, func(o *Owner) { n.set(&o.ID) })
		})
		changeEach(&m.Sockets, func(s *Socket) {
			n.set(&s.PeerPID)
			s.Client = changed(s.Client, func(c *Client) { n.set(&c.PID) })
			changeEach(&s.Queue, n.message)
		})
		changeEach(&m.Terminals, func(t *Terminal) { n.set(&t.Session, &t.Foreground) })
		changeEach(&m.Semaphores, func(s *SemaphoreSet) {
			changeEach(&s.Semaphores, func(one *Semaphore) { n.set(&one.PID) })
			changeEach(&s.Undo, func(u *SemaphoreUndo) { n.set(&u.PID) })
		})
		changeEach(&m.Queues, func(q *MessageQueue) { n.set(&q.Sender, &q.Receiver) })
		changeEach(&m.PosixQueues, func(q *PosixQueue) {
			q.Notifies = changed(q.Notifies, func(to *Notification) { n.set(&to.PID) })
		})
		if m.Workload.Unit() {
			m.Workload = changed(m.Workload, func(w *Workload) { changeEach(&w.With, func(c *Companion) { n.set(&c.PID) }) })
		}
	})
}

func (n Numbering) message(m *Message) { n.set(&m.PID) }

// Renumbered is the layout with the other ids, likewise.
func (l *Layout) Renumbered(n Numbering) *Layout {
	if n == nil {
		return l
	}
	return changed(l, func(l *Layout) {
		changeEach(&l.Processes, func(p *ProcessState) {
			n.set(&p.PID, &p.PPID, &p.SID)
			changeEach(&p.Threads, func(tid *int) { n.set(tid) })
		})
	})
}

// Renumbered are the queues with the other ids, likewise.
func (q *AcceptQueues) Renumbered(n Numbering) *AcceptQueues {
	return changed(q, func(q *AcceptQueues) {
		changeEach(&q.Queues, func(queue *AcceptQueue) { n.set(&queue.PID) })
		changeEach(&q.Sent, func(s *SentAhead) { changeEach(&s.Queue, n.message) })
	})
}
