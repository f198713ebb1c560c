package resumable

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// said is a carrier whose other side has said this, and takes anything.
type said struct {
	net.Conn
	text *bytes.Reader
	told []byte
}

func (s *said) Read(p []byte) (int, error)     { return s.text.Read(p) }
func (*said) RemoteAddr() net.Addr             { return nil }
func (*said) Close() error                     { return nil }
func (*said) SetDeadline(time.Time) error      { return nil }
func (*said) SetReadDeadline(time.Time) error  { return nil }
func (*said) SetWriteDeadline(time.Time) error { return nil }

func (s *said) Write(p []byte) (int, error) {
	s.told = append(s.told, p...)
	return len(p), nil
}

// readAll writes something, and reads all that comes by one carrier, and by the next if there is one.
func readAll(first, next *said, dials bool) ([]byte, error) {
	config := Config{Patience: time.Minute}
	if dials {
		config.Redial = func(context.Context) (net.Conn, error) {
			if next == nil {
				return nil, ErrRefused
			}
			defer func() { next = nil }()
			return next, nil
		}
	}
	c := New(first, config)
	defer c.mending.Wait()
	if !dials && next != nil {
		defer time.AfterFunc(time.Second, func() { _ = c.Continue(next) }).Stop()
	}
	_, _ = c.Write([]byte("something to acknowledge"))
	return io.ReadAll(c)
}

// FuzzRead has a carrier say anything and break, and the next one likewise. If that begins with a count that can be, the other side
// gets just what it lacks, and this one reads what it would have without the break. If not, nothing more is read or sent.
func FuzzRead(f *testing.F) {
	number := func(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }
	frames := slices.Concat(number(acknowledges|9), number(2), []byte("ab"), number(3), []byte("cde"), number(0))
	for _, dials := range []bool{false, true} {
		f.Add(frames, []byte{}, dials)
		f.Add(frames[:11], append(number(9), frames[11:]...), dials)
		f.Add(frames[:17], append(number(32), frames[17:]...), dials)
		f.Add(frames[:17], append(number(33), frames[17:]...), dials)
		f.Add(frames[:17], number(0)[:5], dials)
	}
	f.Fuzz(func(t *testing.T, before, after []byte, dials bool) {
		if len(before)+len(after) >= acknowledgeBytes { // it would send acknowledgements, too
			return
		}
		synctest.Test(t, func(t *testing.T) {
			first, next := &said{text: bytes.NewReader(before)}, &said{text: bytes.NewReader(after)}
			got, err := readAll(first, next, dials)
			if err != nil && !errors.Is(err, errProtocol) && !errors.Is(err, io.ErrUnexpectedEOF) || len(got) > max(0, len(before)+len(after)-headBytes) {
				t.Errorf("%d bytes, %v", len(got), err)
			}
			stream, tells := before, number(uint64(len(before)))
			_, alone := readAll(&said{text: bytes.NewReader(before)}, nil, dials)
			switch {
			case !errors.Is(alone, io.ErrUnexpectedEOF), dials && len(after) < headBytes: // it ends before, or is not greeted
				tells = nil
			case len(after) < headBytes:
			case binary.BigEndian.Uint64(after) <= uint64(len(first.told)):
				stream, tells = slices.Concat(before, after[headBytes:]), append(tells, first.told[binary.BigEndian.Uint64(after):]...)
			case !errors.Is(err, errProtocol):
				t.Errorf("it has read more than was sent: %v", err)
			}
			if !bytes.Equal(next.told, tells) {
				t.Errorf("the next carrier is told %x, not %x", next.told, tells)
			}
			want, unbroken := readAll(&said{text: bytes.NewReader(stream)}, nil, dials)
			if !bytes.Equal(got, want) || (err == nil) != (unbroken == nil) {
				t.Errorf("%q (%v) is read, and without the break %q (%v)", got, err, want, unbroken)
			}
		})
	})
}
