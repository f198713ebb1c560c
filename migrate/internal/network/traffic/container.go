package traffic

import "github.com/pagurus-project/pagurus/tcprepair/forward"

// Queued returns the connections that wait in accept queues and migrate.
func (n *Network) Queued() []forward.Flow { return n.queued }

// ExportHeld takes the held packets out of a container's network namespace, in place of ForwardHeld.
func (n *Network) ExportHeld() []byte {
	if n.hold == nil {
		return nil
	}
	return n.hold.Export(true)
}
