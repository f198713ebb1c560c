package relay

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

func frame(k kind, payload []byte) []byte {
	return append(binary.LittleEndian.AppendUint32([]byte{byte(k)}, uint32(len(payload))), payload...)
}

// FuzzFrames says anything to each side of a stream. No stream here has a process: what would be done to one is only looked at.
func FuzzFrames(f *testing.F) {
	at := func(place uint64) []byte { return frame(have, binary.LittleEndian.AppendUint64(nil, place)) }
	signal := func(number unix.Signal, code byte) []byte {
		return frame(data, (&parasite.SigInfo{0: byte(number), 8: code})[:])
	}
	f.Add(slices.Concat(at(0), at(3), at(uint64(len(waitsInPipe))), frame(over, nil)))
	f.Add(slices.Concat(at(0), at(3), at(2)))
	f.Add(slices.Concat(frame(data, []byte("abc")), frame(data, []byte("de")), frame(end, nil)))
	f.Add(slices.Concat(signal(unix.SIGTERM, 0), signal(unix.SIGINT, 0x80), signal(unix.SIGCHLD, 0), frame(gone, nil)))
	f.Add(signal(200, 0))
	for _, status := range []uint32{3 << 8, uint32(unix.SIGSEGV) | 0x80, uint32(unix.SIGSTOP), 100, 0x137f} {
		f.Add(slices.Concat(at(0), frame(ended, binary.LittleEndian.AppendUint32(nil, status))))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var frames [][]byte
		for r := bytes.NewReader(b); ; {
			k, payload, err := readFrame(r)
			if err != nil {
				break
			}
			if len(payload) > chunkBytes {
				t.Fatalf("kind %d with %d bytes", k, len(payload))
			}
			if frames = append(frames, frame(k, payload)); k == data {
				mustBeSignals(t, payload)
			}
		}
		if !bytes.HasPrefix(b, slices.Concat(frames...)) {
			t.Fatalf("%x is read as %x", b, frames)
		}
		sayToSender(t, frames, false)
		sayToSender(t, frames, true)
		sayToReceiver(t, frames)
	})
}

func emptyStore(t *testing.T) *store {
	t.Helper()
	s, err := newStore(0)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// mustBeSignals: of a life's data only signals that exist are passed on, and to the whole job only those of a terminal.
func mustBeSignals(t *testing.T, payload []byte) {
	t.Helper()
	s := emptyStore(t)
	defer s.close()
	_, err := s.put(payload)
	err = errors.Join(err, s.eachSignal(func(signal unix.Signal, toJob bool) {
		if signal < 1 || signal > 64 || signal == unix.SIGCHLD || toJob && signal > unix.SIGQUIT {
			t.Errorf("signal %d is passed on, to the job: %t", signal, toJob)
		}
	}))
	if held, failed := s.held(); err != nil || failed != nil || held > 0 {
		t.Errorf("%d bytes are left: %v, %v", held, err, failed)
	}
}

// conversing has a stream at home converse with the caller, who has the other end of its pipe, too. hangUp returns how that has ended.
func conversing(t *testing.T, r record) (peer net.Conn, other *os.File, hangUp func() error) {
	t.Helper()
	own, other, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	if !r.sends() {
		own, other = other, own
	}
	s := &stream{record: r, pipe: own, store: emptyStore(t)}
	here, peer := net.Pipe()
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() {
		defer here.Close()
		result <- s.converse(ctx, &link{Conn: here})
	}()
	return peer, other, func() error {
		defer other.Close()
		defer s.close()
		cancel()
		peer.Close()
		return <-result
	}
}

// ask says a frame, and returns the answer; kind 0: the other side has hung up.
func ask(peer net.Conn, frame []byte) (kind, []byte) {
	_, _ = peer.Write(frame) // reading tells
	k, payload, _ := readFrame(peer)
	return k, payload
}

const waitsInPipe = "what waits in the pipe"

// sayToSender: it goes on from a place that it has sent and not forgotten, and from no other.
func sayToSender(t *testing.T, frames [][]byte, life bool) {
	t.Helper()
	peer, pipe, hangUp := conversing(t, record{Relay: image.Relay{Input: true}, Life: life})
	defer func() { mustBeEnd(t, hangUp(), life) }()
	if _, err := pipe.WriteString(waitsInPipe); errors.Join(err, pipe.Close()) != nil {
		t.Fatal(err)
	}
	var first, sent uint64
	for _, f := range frames {
		want, rest := kind(0), ""
		if kind(f[0]) == have {
			if place := binary.LittleEndian.Uint64(f[headerBytes:]); first <= place && place <= sent {
				first, sent, want, rest = place, uint64(len(waitsInPipe)), data, waitsInPipe[place:]
			}
		}
		if want == data && rest == "" {
			want = end
		}
		k, payload := ask(peer, f)
		if k != want || string(payload) != rest {
			t.Errorf("%x is answered by kind %d with %q, not by %d with %q", f, k, payload, want, rest)
		}
		if k != data {
			return
		}
	}
}

// sayToReceiver: it writes data into its pipe as they are, and counts them.
func sayToReceiver(t *testing.T, frames [][]byte) {
	t.Helper()
	peer, pipe, hangUp := conversing(t, record{})
	defer func() { mustBeEnd(t, hangUp(), false) }()
	if k, _, err := readFrame(peer); k != have {
		t.Fatalf("it begins with kind %d: %v", k, err)
	}
	var place uint64
	for _, f := range frames {
		k, answer := ask(peer, f)
		if kind(f[0]) != data {
			if k != 0 {
				t.Errorf("%x is answered by kind %d", f, k)
			}
			return
		}
		got := make([]byte, len(f)-headerBytes)
		if place += uint64(len(got)); k != have || binary.LittleEndian.Uint64(answer) != place {
			t.Fatalf("at %d it says kind %d with %x", place, k, answer)
		}
		if _, err := io.ReadFull(pipe, got); err != nil || !bytes.Equal(got, f[headerBytes:]) {
			t.Errorf("%x comes out as %x: %v", f, got, err)
		}
	}
}

// mustBeEnd: only a life ends who stands in for its process, and only by what does end him.
func mustBeEnd(t *testing.T, err error, life bool) {
	t.Helper()
	how, ok := errors.AsType[endedError](err)
	if !ok {
		return
	}
	signal := how.status.Signal()
	harmless := signal > 64 || signal >= unix.SIGCHLD && signal <= unix.SIGURG || signal == unix.SIGWINCH
	if !life || how.status.Signaled() && harmless || !how.status.Signaled() && !how.status.Exited() {
		t.Errorf("of a life: %t, %v", life, err)
	}
}
