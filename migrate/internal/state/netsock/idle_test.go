package netsock

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestCountIdle(t *testing.T) {
	for _, way := range ways {
		t.Run(way.name, func(t *testing.T) {
			var st unix.Stat_t
			if err := unix.Fstat(accepted(t, way.at, way.to, way.ipv6), &st); err != nil {
				t.Fatal(err)
			}
			for after, want := range map[time.Duration]int{0: 1, time.Hour: 0} {
				if got := countIdle(map[uint32]bool{uint32(st.Ino): true}, after); got != want {
					t.Errorf("%d connections are idle after %v, want %d", got, after, want)
				}
			}
		})
	}
}
