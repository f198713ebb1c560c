package tcprepair

import (
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// A kernel before 6.7 reports odd timestamps. They go on in milliseconds, or the peer would discard every segment.
func TestOddTimestamp(t *testing.T) {
	inettest.EnterNetwork(t)
	for _, timestamp := range []uint32{1_000_000, 1_000_001} {
		ends := TimeWait{Local: netip.MustParseAddrPort("127.0.0.1:7000"), Remote: netip.MustParseAddrPort("127.0.0.1:7001"), Timestamps: true, Timestamp: timestamp}
		s := ends.before()
		s.State = Established
		began := time.Now()
		fd, err := Restore(s, false)
		if err != nil {
			t.Fatal(err)
		}
		<-time.After(2 * time.Millisecond) // two thousand ticks in the wrong unit
		now, err := inet.GetInt(fd, unix.SOL_TCP, unix.TCP_TIMESTAMP)
		if most := uint32(time.Since(began).Milliseconds()) + 3; err != nil || now-timestamp > most {
			t.Errorf("the clock went from %d to %d in less than %d ms: %v", timestamp, now, most, err)
		}
		if err := unix.Close(fd); err != nil {
			t.Fatal(err)
		}
	}
}
