package afunix

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// What a client had sent before it was accepted comes first, and then the end if it had shut that down. If
// it is not known the connection ends, as it would lack its beginning.
func TestSendAhead(t *testing.T) {
	for name, tt := range map[string]struct {
		sent []image.SentAhead
		lost int
		want []string
	}{
		"known":   {[]image.SentAhead{{Socket: 7, Queue: []image.Message{{Data: []byte("one")}, {Data: nil}, {Data: []byte("two")}}}}, 0, []string{"one", "", "two", ""}},
		"unknown": {[]image.SentAhead{{Socket: 6, Queue: []image.Message{{Data: []byte("another's")}}}}, 1, []string{""}},
	} {
		t.Run(name, func(t *testing.T) {
			ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { unix.Close(ends[0]); unix.Close(ends[1]) })
			client := AheadClient{Socket: 7, Place: kind.Place{PID: os.Getpid(), FD: ends[0]}, Shutdown: shutSend}
			if lost := SendAhead([]AheadClient{client}, tt.sent); len(lost) != tt.lost {
				t.Errorf("lost: %v", lost)
			}
			for _, want := range tt.want {
				buf := make([]byte, 100)
				n, err := unix.Read(ends[1], buf)
				if err != nil || string(buf[:n]) != want {
					t.Fatalf("%q instead of %q, %v", buf[:max(n, 0)], want, err)
				}
			}
			if _, err := unix.Write(ends[0], []byte("more")); err != unix.EPIPE {
				t.Errorf("the client can send: %v", err)
			}
		})
	}
}
