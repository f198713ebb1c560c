package hold

import (
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

// An Arrival holds packets on the host that addresses come to, until their sockets are ready there. The host sends as it
// likes, but for two things until Close. It does not answer segments without a socket: those that another host has held
// may come when their connections have ended, as later ones overtake them. And what has the priority tcprepair.Mute is dropped.
//
// Its rules outlive the process, as those of a Hold do. One goroutine at a time uses it.
type Arrival struct {
	hold   *Hold
	sender sender

	admitted bool
	closed   chan struct{}
	late     sync.WaitGroup
}

// PrepareArrival makes a place to hold packets, as Prepare does.
func PrepareArrival(c Config) (*Arrival, error) {
	h, err := Prepare(c)
	if err != nil {
		return nil, err
	}
	a := &Arrival{hold: h, closed: make(chan struct{})}
	if a.sender, err = newSender(firewall.Replayed); err != nil {
		return nil, errors.Join(err, h.Close())
	}
	if err := h.LetOut(); err != nil {
		return nil, errors.Join(err, a.Close())
	}
	// A container's network namespace lacks the rule of forward.Guard. With any NAT chain there, the kernel would
	// take the socket from the segment that fills an accept queue (nf_nat_ipv4_local_in).
	b := firewall.Batch{Table: table(c.Name, outgoing)}
	b.ExemptInjected()
	_ = firewall.Commit(&b) // fails on a kernel without connection tracking
	return a, nil
}

// Begin holds all that comes in from now on. It is to be called before the host has the addresses. An Arrival that was prepared
// for that (Config.Peers) also holds what begins a connection at these ends, where listeners are about to be that may not stay.
func (a *Arrival) Begin(ends ...netip.AddrPort) error {
	c := &a.hold.config
	held := map[stage][]Flow{everything: c.Flows}
	for _, end := range ends {
		held[handshakes] = append(held[handshakes], Flow{Local: end})
	}
	b := firewall.Batch{Table: table(c.Name, incoming)}
	for f, width := range c.kinds() {
		for stage, flows := range held {
			b.AddElements(f.set(width, stage), f.keys(flows, width))
		}
	}
	if err := firewall.Commit(&b); err != nil {
		return fmt.Errorf("filling the firewall's sets: %w", err)
	}
	return nil
}

// Admit gives what is held to the host's sockets, in order, and lets new packets through. It waits for nothing: those
// that were just being captured follow in the background. After an error packets are still held, and it may be repeated.
func (a *Arrival) Admit() error {
	if a.admitted {
		return nil
	}
	c := &a.hold.config
	a.deliver()
	b := firewall.Batch{Table: table(c.Name, incoming)}
	for f, width := range c.kinds() {
		for _, stage := range []stage{handshakes, everything} {
			b.FlushSet(f.set(width, stage))
		}
	}
	release, err := firewall.CommitPromptly(&b)
	if err != nil && !errors.Is(err, unix.ENOENT) { // who reloads a firewall removes all rules
		release()
		return fmt.Errorf("letting packets through: %w", err)
	}
	a.admitted = true
	a.late.Go(func() {
		defer release()
		for {
			more := a.hold.awaited()
			a.deliver()
			select {
			case <-more:
			case <-a.closed:
				return
			}
		}
	})
	return nil
}

func (a *Arrival) deliver() {
	_ = a.sender.deliver(a.hold.take, time.Now()) // what is lost, is as in a network
}

// Admit has the Arrival of this name, of a process that died, hold nothing any more. What it has held is lost.
func Admit(name string) error { return letThrough(name, incoming) }

// Close takes it away, as that of a Hold does. It is called once.
func (a *Arrival) Close() error {
	close(a.closed)
	a.late.Wait()
	a.sender.close()
	return a.hold.Close()
}
