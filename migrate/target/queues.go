package target

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
)

// queuesTake is how long the source may take to say what waits in its listeners: clients of
// all others wait meanwhile.
const queuesTake = 5 * time.Second

// prepareQueues gets ready for the connections that wait in the source's listeners.
func (n *network) prepareQueues(m *image.Image) (err error) {
	n.listening = make(map[uint16]bool)
	for i := range m.Files {
		if l := m.Files[i].TCP; l != nil && l.State == tcprepair.Listen {
			n.listening[l.Local.Port()] = true
		}
	}
	if m.Waiting == 0 || n.filler != nil {
		return nil
	}
	if n.filler, err = acceptqueue.NewFiller(); err != nil {
		return fmt.Errorf("preparing accept queues for %d connections: %w", m.Waiting, err)
	}
	return nil
}

// takeQueues asks the source for them, and puts them into the listeners here. The process
// stands still. What is lost is returned.
func (n *network) takeQueues() (lost []error) {
	waiting, ahead := n.arrival.Waiting, n.arrival.Ahead
	if waiting == 0 && len(ahead) == 0 {
		return nil
	}
	n.arrival.Ahead = nil
	defer func() { // the source says it once, and the next agent would end those of which it hears nothing
		n.arrival.Waiting = 0
		_ = n.arrival.Save(n.arrivalFile()) // a failure is no reason for the process not to run
	}()
	queues, err := n.askForQueues()
	if err == nil {
		err = beyondRights(n.rights.CheckQueues(queues, n.listening))
	}
	if err != nil {
		err = fmt.Errorf("%d connections in accept queues: %w", waiting+len(ahead), err)
		return append(afunix.SendAhead(ahead, nil), err)
	}
	ours, _ := n.group.Processes() // if that is not known, nobody is
	if len(ours) == 0 {
		queues.Sent = nil
	}
	for _, sent := range queues.Sent {
		for i := range sent.Queue { // the kernel gives each a sender, as nobody has accepted them: if we name none, us
			sent.Queue[i].Known = sent.Queue[i].Known || n.rights != nil
		}
		n.rights.Vouch(sent.Queue, ours)
	}
	lost = afunix.SendAhead(ahead, queues.Sent)
	for _, text := range queues.Lost {
		lost = append(lost, errors.New(text))
	}
	queues.Queues = slices.DeleteFunc(queues.Queues, func(q image.AcceptQueue) bool { return !slices.Contains(ours, q.PID) })
	if waiting == 0 {
		return lost
	}
	keep := func() error { return n.arrival.Save(n.arrivalFile()) }
	return append(lost, n.arrival.Fill(n.filler, queues, n.config.Inventory.Addresses, keep)...)
}

func (n *network) askForQueues() (*image.AcceptQueues, error) {
	if n.conn == nil {
		return nil, errors.New("the destination agent restarted before receiving them")
	}
	if err := n.conn.SetWriteDeadline(time.Now().Add(queuesTake)); err != nil {
		return nil, err
	}
	if err := wire.WriteReply(n.conn, wire.Reply{Kind: wire.Accepting}); err != nil {
		return nil, err
	}
	select {
	case queues := <-n.queues:
		return queues, nil
	case <-time.After(queuesTake):
		return nil, errors.New("timed out waiting for the source to send them")
	}
}
