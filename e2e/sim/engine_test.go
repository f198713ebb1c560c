package sim

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/agent"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A program counts requests, of which one comes with each step of the world.
type program struct {
	pid     int
	address netip.Prefix // that goes along, if any
	told    int          // requests that clients were told it has counted
	// What a fault has done that no protocol can make up for: it has destroyed the copy that counted, or one that ran.
	harmed, rewound bool
	onlyShell       bool // the source's copy is gone: all depends on the decision
}

// An instance is a copy of one.
type instance struct {
	*program
	state     state
	counted   int
	group     string // the migration, or inspection, that has left its traces on it
	committed bool   // it is about to run
}

type state int

const (
	running  state = iota
	frozen         // at the source
	empty          // a shell
	prepared       // one that lacks nothing
)

func (w *world) addProgram(pid int, on *host, served bool) {
	p := &program{pid: pid}
	if a := netip.AddrFrom4([4]byte{10, 0, 0, byte(pid)}); w.routes != nil {
		p.address, w.routes[a] = netip.PrefixFrom(a, 32), new(route)
	} else if served {
		p.address = netip.PrefixFrom(a, 24)
	}
	w.programs, on.copies[pid] = append(w.programs, p), &instance{program: p}
}

// destroy is what faults do to a copy.
func (h *host) destroy(c *instance) {
	c.harmed = c.harmed || c.state == running || c.state == frozen || c.committed || c.state == prepared && c.onlyShell
	c.onlyShell = c.onlyShell || c.state == frozen
	inspected := c.state == frozen && strings.HasPrefix(c.group, "inspection-") // it ran until a moment ago, and no copy is made of it
	c.rewound = c.rewound || c.state == running || inspected
	delete(h.copies, c.pid)
}

// A half is what both engines have of a migration. They do as they are told, and know nothing of the other host.
type half struct {
	kernel
	plan plan
	save func(json.RawMessage) error
}

type plan struct {
	Group     string
	PID       int
	Committed bool
	Withheld  bool // pages were left to post-copy
}

func (h *half) keep() error {
	data, err := json.Marshal(h.plan)
	return errors.Join(err, h.save(data))
}

// ours is the copy that the plan is about; nil: there is none.
func (h *half) ours() *instance {
	if c := h.copies[h.plan.PID]; c != nil && c.group == h.plan.Group {
		return c
	}
	return nil
}

func (k kernel) recover(data json.RawMessage, save func(json.RawMessage) error) (half, error) {
	h := half{kernel: k, save: save}
	return h, errors.Join(k.try("recovers"), json.Unmarshal(data, &h.plan))
}

// The page stream is words: pages that have their numbers, each answered by it, and then the state.
const stateWord = 1 << 32

func say(conn net.Conn, word int) error { return binary.Write(conn, binary.BigEndian, int64(word)) }

func hear(conn net.Conn) (int, error) {
	var word int64
	err := binary.Read(conn, binary.BigEndian, &word)
	return int(word), err
}

type source struct{ kernel }

func (source) Sweep([]json.RawMessage, []string) error { return nil }

func (s source) Start(_ context.Context, c agent.SourceConfig) (agent.Outgoing, error) {
	if err := s.mustBeWhole(c); err != nil {
		return nil, err
	}
	if err := s.try("starts to move"); err != nil {
		return nil, err
	}
	return &outgoing{half{s.kernel, plan{Group: c.Migration, PID: c.PID}, c.Save}, c.Options, c.AwaitFreeze}, nil
}

func (s source) Recover(_ context.Context, data json.RawMessage, save func(json.RawMessage) error) (agent.Outgoing, error) {
	h, err := s.recover(data, save)
	return &outgoing{half: h}, err
}

func (s source) Inspect(ctx context.Context, c agent.SourceConfig) (agent.Inspection, error) {
	o := &outgoing{half: half{s.kernel, plan{Group: c.Migration, PID: c.PID}, c.Save}}
	if err := s.mustBeWhole(c); err != nil {
		return agent.Inspection{}, err
	}
	copied, err := o.enclose()
	if err != nil {
		return agent.Inspection{}, err
	}
	copied.state = frozen
	inventory := &image.Image{Version: image.Version, Processes: []image.Process{{
		PID: c.PID, PPID: 1, Root: "/", Cwd: "/", Memory: image.Memory{Space: 1, Exe: image.None}, Threads: []image.Thread{{TID: c.PID}},
	}}}
	if slices.Contains(c.Addresses, copied.address) {
		inventory.Addresses = []netip.Prefix{copied.address}
	}
	_, err = o.Resume(ctx)
	return agent.Inspection{Inventory: inventory}, err
}

type outgoing struct {
	half
	options     migrate.Options
	awaitFreeze func(context.Context, time.Duration) error
}

func (o *outgoing) enclose() (*instance, error) {
	if err := errors.Join(o.keep(), o.try("encloses")); err != nil {
		return nil, err
	}
	c := o.copies[o.plan.PID]
	if c == nil || c.group != "" {
		return nil, errors.New("there is no such process, or it is in another migration")
	}
	c.group = o.plan.Group
	return c, nil
}

func (*outgoing) Measured() migrate.Measured { return migrate.Measured{} }

func (o *outgoing) Run(ctx context.Context, conn net.Conn, events agent.SourceEvents) error {
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	c, err := o.enclose()
	if err != nil {
		return err
	}
	page := 0
	if o.awaitFreeze != nil {
		if page, err = o.precopy(ctx, conn, events, page); err == nil {
			err = o.awaitFreeze(ctx, time.Millisecond)
		}
		if err != nil {
			return err
		}
	}
	for {
		if page, err = o.precopy(ctx, conn, events, page); err != nil {
			return err
		}
		if err := o.try("freezes"); err != nil {
			return err
		}
		c.state = frozen
		events.Frozen()
		if err := o.try("dumps"); err != nil {
			return err
		}
		if !o.w.oneIn(8) {
			break
		}
		c.state = running
		events.Unfrozen()
	}
	defer time.AfterFunc(10*time.Second, func() { _ = conn.SetDeadline(time.Unix(1, 0)) }).Stop()
	if o.plan.Withheld = o.options.Mode.Lazy(); o.plan.Withheld {
		if err := o.keep(); err != nil {
			return err
		}
	}
	if err := o.exchange(conn, stateWord+c.counted); err != nil {
		return err
	}
	switch err := o.try("has heard PREPARED"); {
	case err != nil || o.options.Rehearse:
		return err
	case o.ours() == nil:
		return errors.New("the process was killed")
	}
	return events.Promise(o.Measured())
}

func (o *outgoing) precopy(ctx context.Context, conn net.Conn, events agent.SourceEvents, page int) (int, error) {
	telling, stop := context.WithCancel(ctx)
	var teller sync.WaitGroup
	defer teller.Wait()
	defer stop()
	teller.Go(func() {
		for events.Progress(migrate.Progress{RoundSent: uint64(page)}); sleep(telling, time.Second); {
			events.Progress(migrate.Progress{RoundSent: uint64(page)})
		}
	})
	for last := page + 1 + o.w.IntN(5); page < last; page++ {
		if err := o.life.step("sends a page"); err != nil {
			return page, err
		}
		if err := o.exchange(conn, page); err != nil {
			return page, err
		}
	}
	return page, nil
}

func (o *outgoing) exchange(conn net.Conn, word int) error {
	if err := say(conn, word); err != nil {
		return err
	}
	answer, err := hear(conn)
	if err == nil && answer != word {
		o.w.violate("the page stream answers %d with %d", word, answer)
	}
	return err
}

func (o *outgoing) Resume(context.Context) (agent.Resumed, error) {
	if err := o.try("resumes"); err != nil {
		return agent.Resumed{}, err
	}
	if c := o.ours(); c != nil {
		c.state, c.group = running, ""
	}
	return agent.Resumed{KilledAtSource: o.copies[o.plan.PID] == nil}, o.life.step("has resumed")
}

func (o *outgoing) Dispose(context.Context) (string, error) {
	if err := o.try("disposes"); err != nil {
		return "", err
	}
	if o.ours() != nil {
		o.w.judgeDisposal(o.plan.Group, o.plan.PID)
		delete(o.copies, o.plan.PID)
	}
	return "", o.life.step("has disposed")
}

type target struct{ kernel }

func (t target) Check(_ context.Context, m *image.Image, _ migrate.Options) (blockers, _ []migrate.Finding, _ error) {
	if t.copies[m.Processes[0].PID] != nil {
		blockers = append(blockers, migrate.Finding{Code: migrate.CodePIDTaken})
	}
	return blockers, nil, nil
}

func (t target) Reserve(ctx context.Context, c agent.TargetConfig) (_ agent.Incoming, blockers, _ []migrate.Finding, _ error) {
	pid := c.Inventory.Processes[0].PID
	i := &incoming{half{t.kernel, plan{Group: c.Migration, PID: pid}, c.Save}}
	if err := errors.Join(i.keep(), t.try("reserves")); err != nil {
		return nil, nil, nil, err
	}
	if blockers, _, _ = t.Check(ctx, c.Inventory, c.Options); len(blockers) > 0 {
		return nil, blockers, nil, nil
	}
	p := t.w.programs[slices.IndexFunc(t.w.programs, func(p *program) bool { return p.pid == pid })]
	t.copies[pid] = &instance{program: p, state: empty, group: c.Migration}
	if c.Options.Mode.Lazy() {
		t.pagers[c.Migration] = newPager()
	}
	return i, nil, nil, nil
}

func (t target) Recover(_ context.Context, data json.RawMessage, save func(json.RawMessage) error) (agent.Incoming, error) {
	h, err := t.recover(data, save)
	return &incoming{h}, err
}

type incoming struct{ half }

func (i *incoming) PID() int { return i.plan.PID }

func (i *incoming) Receive(_ context.Context, conn net.Conn, notePrepared func() error) error {
	for page := 0; ; page++ {
		word, err := hear(conn)
		if err == nil {
			err = i.try("places a page")
		}
		c := i.ours()
		switch {
		case err != nil:
			return err
		case c == nil:
			return errors.New("the shell is gone")
		case word >= stateWord:
			c.state, c.counted = prepared, word-stateWord
			i.arm(i.plan.Group, c)
			if err := errors.Join(i.try("has built"), i.keep()); err != nil {
				return err
			}
			if err := notePrepared(); err != nil {
				return err
			}
			i.w.all.Go(func() {
				_, _ = io.Copy(io.Discard, conn)
				conn.Close()
			})
			return say(conn, word)
		case word != page:
			i.w.violate("page %d comes in the place of %d", word, page)
		}
		if err := say(conn, word); err != nil {
			return err
		}
	}
}

func (i *incoming) Commit(_ context.Context, announce func()) (agent.Ran, error) {
	if err := i.try("commits"); err != nil {
		return agent.Ran{}, err
	}
	c := i.ours()
	if c == nil {
		if i.plan.Committed {
			closeOnce(i.pager(i.plan.Group).started)
		}
		return agent.Ran{NeverRan: !i.plan.Committed}, nil
	}
	c.committed = true // who kills it from now on has killed the process
	if !i.plan.Committed {
		i.plan.Committed = true
		if err := i.keep(); err != nil {
			i.plan.Committed = false
			return agent.Ran{}, err
		}
	}
	announce()
	if err := i.try("thaws"); err != nil {
		return agent.Ran{}, err
	}
	c.state, c.group, c.committed = running, "", false
	closeOnce(i.pager(i.plan.Group).started)
	return agent.Ran{Downtime: time.Millisecond}, i.life.step("has thawed")
}

func (i *incoming) Release(context.Context) error {
	if i.plan.Committed {
		return fmt.Errorf("process %d runs here", i.plan.PID)
	}
	if err := i.try("releases"); err != nil {
		return err
	}
	if i.ours() != nil {
		delete(i.copies, i.plan.PID)
	}
	return nil
}
