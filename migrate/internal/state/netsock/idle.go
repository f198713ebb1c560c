package netsock

import (
	"github.com/pagurus-project/pagurus/migrate/image"
)

// CountConnections returns the number of TCP connections in an image.
func CountConnections(m *image.Image) (n int) {
	for i := range m.Files {
		if s := m.Files[i].TCP; s != nil && s.Remote.Port() != 0 {
			n++
		}
	}
	return n
}
