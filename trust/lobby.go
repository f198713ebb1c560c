package trust

import (
	"net"
	"slices"
	"sync"
)

// A Lobby bounds the connections of those who have yet to prove who they are. Strangers cannot keep others out by connecting and
// saying nothing: when it is full, the oldest of the address that has most is closed. Its methods may be called from any goroutine.
type Lobby struct {
	Room int // for so many

	mu    sync.Mutex
	conns []net.Conn // oldest first
}

// Enter makes room for one more.
func (l *Lobby) Enter(conn net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conns = append(l.conns, conn); len(l.conns) <= l.Room {
		return
	}
	counts, most := make(map[string]int), ""
	for _, c := range l.conns {
		host := hostOf(c)
		if counts[host]++; counts[host] > counts[most] {
			most = host
		}
	}
	oldest := slices.IndexFunc(l.conns, func(c net.Conn) bool { return hostOf(c) == most })
	l.conns[oldest].Close()
	l.conns = slices.Delete(l.conns, oldest, oldest+1)
}

// Leave forgets a connection, if it is there, and does not close it.
func (l *Lobby) Leave(conn net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns = slices.DeleteFunc(l.conns, func(other net.Conn) bool { return other == conn })
}

func hostOf(conn net.Conn) string {
	if address, ok := conn.RemoteAddr().(*net.TCPAddr); ok {
		return string(address.IP)
	}
	return ""
}
