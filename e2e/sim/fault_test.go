package sim

import (
	"slices"
	"syscall"
	"time"
)

// plot is what is to happen to a world.
type plot struct {
	budget  int               // faults that are left
	rarity  int               // one in so many steps brings one
	script  map[string]func() // or these steps do, once
	pending int               // what is to happen later
	over    bool
}

// A fault happens to a machine, for a while if it lasts.
type fault struct {
	name   string
	weight int
	happen func(w *world, n *node, lasts time.Duration) (happened bool)
}

func allFaults() []fault {
	return []fault{
		{"kill -9", 12, (*world).crash},
		{"SIGTERM", 2, (*world).terminate},
		{"SIGSTOP", 8, (*world).suspend},
		{"power lost", 4, (*world).cutPower},
		{"machine lost for good", 1, (*world).vanish},
		{"all servers killed", 2, (*world).crashServers},
		{"machine cut off", 6, (*world).isolate},
		{"link cut, one way or both", 6, (*world).cutLink},
		{"page connection reset", 12, (*world).resetWire},
		{"clock jumps", 2, (*world).jumpClock},
		{"disk full", 4, (*world).fillDisk},
		{"disk or engine fails", 5, (*world).failNext},
		{"shell or frozen copy killed", 10, (*world).killCopy},
		{"cancel", 3, (*world).cancel},
	}
}

// befall lets something happen at a step, most often to who takes it.
func (w *world) befall(n *node, step string) {
	if scripted := w.script[step]; scripted != nil {
		delete(w.script, step)
		scripted()
	}
	if w.budget == 0 || !w.oneIn(w.rarity) {
		return
	}
	if leader, _ := w.leader(); leader != nil && w.oneIn(5) {
		n = &leader.node
	} else if n == w.operator.node || w.oneIn(3) {
		n = pick(w, w.nodes()...)
	}
	var lots []fault
	for _, f := range allFaults() {
		lots = append(lots, slices.Repeat([]fault{f}, f.weight)...)
	}
	// Each time-out of the protocol lies between two of these.
	f, lasts := pick(w, lots...), w.upTo(pick(w, 5*time.Millisecond, 500*time.Millisecond, 3*time.Second, 3*time.Second, 15*time.Second))
	if w.oneIn(12) {
		lasts = w.upTo(pick(w, time.Minute, time.Minute, 2*time.Minute, 5*time.Minute))
	}
	if !n.off && f.happen(w, n, lasts) {
		w.budget--
		w.result.Faults[f.name]++
		w.tell(n.name, "FAULT: "+f.name+", "+lasts.String())
	}
}

func (w *world) crash(n *node, lasts time.Duration) bool {
	n.kill()
	w.after(lasts, n.start)
	return true
}

func (w *world) terminate(n *node, _ time.Duration) bool {
	if n.life == nil || n.life.stop == nil {
		return false
	}
	n.life.stop()
	return true
}

func (w *world) suspend(n *node, lasts time.Duration) bool {
	if n.life == nil {
		return false
	}
	n.life.process.Stop()
	w.after(lasts, n.life.process.Continue)
	return true
}

func (w *world) cutPower(n *node, lasts time.Duration) bool {
	n.off, n.lost = true, time.Now()
	n.kill()
	w.after(lasts, func() {
		n.off = n.gone
		n.start()
	})
	return true
}

func (w *world) vanish(n *node, _ time.Duration) bool {
	if slices.ContainsFunc(w.nodes(), func(n *node) bool { return n.gone }) {
		return false
	}
	n.gone = true
	return w.cutPower(n, 1)
}

func (w *world) crashServers(_ *node, lasts time.Duration) bool {
	crash := pick(w, w.crash, w.cutPower)
	for _, s := range w.servers {
		if !s.off {
			crash(&s.node, w.upTo(lasts))
		}
	}
	return true
}

func (w *world) isolate(n *node, lasts time.Duration) bool {
	for _, other := range w.nodes() {
		w.cut(n, other, lasts)
		w.cut(other, n, lasts)
	}
	return true
}

func (w *world) cutLink(n *node, lasts time.Duration) bool {
	other := pick(w, w.nodes()...)
	w.cut(other, n, lasts)
	if w.oneIn(2) {
		w.cut(n, other, lasts)
	}
	return other != n
}

func (w *world) cut(from, to *node, lasts time.Duration) {
	between := func(do func(*wire)) {
		for _, c := range w.wires {
			if ends := [2]*node{c.owner.node, c.peer.owner.node}; ends == [2]*node{from, to} || ends == [2]*node{to, from} {
				do(c)
			}
		}
	}
	w.cuts[[2]*node{from, to}]++
	w.after(lasts, func() {
		w.cuts[[2]*node{from, to}]--
		between((*wire).wake)
	})
	if lasts > pageSilence {
		w.after(pageSilence, func() { between(func(c *wire) { c.fail(syscall.ETIMEDOUT) }) })
	}
}

func (w *world) resetWire(*node, time.Duration) bool {
	if len(w.wires) == 0 {
		return false
	}
	pick(w, w.wires...).lose(syscall.ECONNRESET)
	return true
}

// jumpClock sets the wall clock. That the monotonic one jumps is what a process sees that was stopped.
func (w *world) jumpClock(n *node, _ time.Duration) bool {
	n.skew += pick[time.Duration](w, 1, -1) * w.upTo(pick(w, time.Second, time.Hour, 1000*time.Hour))
	if n.life != nil {
		n.life.process.Skew = int64(n.skew)
	}
	return true
}

func (w *world) fillDisk(n *node, lasts time.Duration) bool {
	n.full++
	w.after(lasts, func() { n.full-- })
	return true
}

func (w *world) failNext(n *node, lasts time.Duration) bool {
	n.fails += 1 + w.IntN(3)
	w.after(lasts, func() { n.fails = 0 })
	return true
}

func (w *world) killCopy(*node, time.Duration) bool {
	h := pick(w, w.hosts...)
	c := h.copies[pick(w, w.programs...).pid]
	if c == nil || c.state == running {
		return false
	}
	h.destroy(c)
	return true
}
