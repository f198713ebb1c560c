package standin_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/checkpoint/standin"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
	"github.com/pagurus-project/pagurus/pageserver/pagetest"
)

// Spaces of the tree below.
const (
	first  = 1
	second = 2
	shared = 1 << 20
)

var about = checkpoint.About{Program: "v1.2.3", Taken: time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC), Host: "host-a", PID: 812, Command: "count"}

// tree is an image with two processes and an object that they share.
func tree() *image.Image {
	process := func(pid, ppid int, space uint32) image.Process {
		return image.Process{
			PID: pid, PPID: ppid, PGID: 812, SID: 812, Root: "/", Cwd: "/",
			Memory: image.Memory{Space: space, Exe: 0, Mappings: []image.Mapping{
				{AddressRange: image.AddressRange{Start: 0x400000, End: 0x404000}, Prot: 5, Backing: image.BackingFile, Object: image.None},
				{AddressRange: image.AddressRange{Start: 0x600000, End: 0x610000}, Prot: 3, Backing: image.BackingAnonymous, File: image.None, Object: image.None},
				{AddressRange: image.AddressRange{Start: 0x700000, End: 0x703000}, Prot: 3, Shared: true, Backing: image.BackingObject, File: image.None},
				{AddressRange: image.AddressRange{Start: 0x7ff000000000, End: 0x7ff000002000}, Prot: 5, Backing: image.BackingKernel, File: image.None, Object: image.None, Name: "[vdso]"},
			}},
			Descriptors: []image.Descriptor{{FD: 3, File: 1}, {FD: 4, File: 2}},
			Threads:     []image.Thread{{TID: pid, Name: "main", Registers: bytes.Repeat([]byte{2}, 27*8), XState: bytes.Repeat([]byte{3}, 832)}},
		}
	}
	none := func(f image.File) image.File {
		f.Object, f.Pipe, f.Socket = image.None, image.None, image.None
		return f
	}
	return &image.Image{
		Version: image.Version, Checkpoint: true, Host: image.Host{Name: "host-a", BootID: "4e9c", Kernel: "6.18.0"},
		Clocks:    image.Clocks{Realtime: 1, Monotonic: 2, Boottime: 3},
		Processes: []image.Process{process(812, 1, first), process(813, 812, second)},
		Files: []image.File{
			none(image.File{Kind: image.FileRegular, Path: "/usr/bin/count", Identity: &image.Identity{Inode: 7, Mode: 0o100755, Bytes: 9000, MTime: 5, Digest: []byte{1, 2}, Mapped: true}}),
			none(image.File{Kind: image.FileEvent, Event: &image.Event{Count: 42}}),
			none(image.File{Kind: image.FileDevice, Path: "/dev/null", Cut: &image.Cut{Local: netip.MustParseAddrPort("10.0.0.1:80"), Remote: netip.MustParseAddrPort("10.0.0.2:4711")}}),
		},
		Objects: []image.Object{{Kind: image.ObjectMemfd, Space: shared, Bytes: 2*image.PageSize + 100, Name: "a name", Mode: 0o600}},
	}
}

// A source is one half of a migration that has pages in a memory of its own.
type source struct {
	t      *testing.T
	conn   net.Conn
	memory pagetest.Memory
	sender *pageserver.Sender
	rounds uint32
}

// record begins to send a recorder something. What it says in the end comes by the channel.
func record(t *testing.T, ctx context.Context) (*source, *standin.Recorder, chan error) {
	t.Helper()
	dir := t.TempDir()
	r, err := standin.NewRecorder(dir)
	if err != nil {
		t.Fatal(err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("others find %v (%v)", left, err)
	}
	here, there := net.Pipe()
	ended := make(chan error, 1)
	go func() { ended <- r.Record(ctx, there, func() {}) }()
	t.Cleanup(func() {
		here.Close()
		there.Close()
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	})
	s := &source{t: t, conn: here}
	s.sender = pageserver.NewSender(here, &s.memory, pageserver.SenderOptions{Codec: pageserver.None})
	s.hear(wire.Welcome)
	return s, r, ended
}

func (s *source) hear(wanted wire.ReplyKind) wire.Reply {
	s.t.Helper()
	reply, err := wire.ReadReply(s.conn)
	if err != nil || reply.Kind != wanted {
		s.t.Fatalf("heard %+v (%v) instead of %s", reply, err, wanted)
	}
	return reply
}

func (s *source) say(kind uint8, payload []byte, err error) {
	s.t.Helper()
	if err == nil {
		err = s.sender.Message(s.t.Context(), kind, payload)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// set gives pages new content, which is due in the next round.
func (s *source) set(space pageserver.SpaceID, content string, pages ...pageserver.PageNo) (due []pageserver.Run) {
	for _, p := range pages {
		s.memory.Set(space, p, []byte(content))
		due = append(due, pageserver.Run{Space: space, Range: pageserver.Range{First: p, Pages: 1}})
	}
	return due
}

func (s *source) round(l *image.Layout, runs, drops []pageserver.Run) {
	s.t.Helper()
	data, err := l.Encode()
	s.say(wire.KindLayout, data, err)
	if _, err := s.sender.Round(s.t.Context(), pageserver.RoundSpec{N: s.rounds, Runs: slices.Values(runs), Drops: slices.Values(drops)}); err != nil {
		s.t.Fatal(err)
	}
	s.say(wire.KindBarrier, wire.EncodeBarrier(s.rounds), nil)
	if reply := s.hear(wire.Placed); reply.Round != s.rounds {
		s.t.Errorf("placed round %d, not %d", reply.Round, s.rounds)
	}
	s.rounds++
}

func (s *source) state(m *image.Image, v *wire.Verify) {
	s.t.Helper()
	data, err := m.Encode()
	if err == nil {
		data, err = (&wire.State{Image: data, Verify: v}).Encode()
	}
	s.say(wire.KindState, data, err)
}

// played is what a shell gets of a file.
type played struct {
	memory pagetest.Memory
	image  *image.Image
}

// play gives a file to a shell that takes everything.
func play(t *testing.T, file []byte) *played {
	t.Helper()
	f, err := checkpoint.NewReader(bytes.NewReader(file))
	if err != nil {
		t.Fatal(err)
	}
	here, there := net.Pipe()
	defer here.Close()
	p, ended := &played{}, make(chan error, 1)
	go func() { ended <- p.receive(t.Context(), there) }()
	if err := standin.Play(t.Context(), here, f); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	return p
}

func (p *played) receive(ctx context.Context, conn net.Conn) error {
	defer conn.Close()
	if err := wire.WriteReply(conn, wire.Reply{Kind: wire.Welcome}); err != nil {
		return err
	}
	receiver := pageserver.NewReceiver(conn, &p.memory, pageserver.ReceiverOptions{})
	for {
		m, err := receiver.Next(ctx)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil && m.Kind == wire.KindState {
			if p.image, _, err = wire.DecodeState(m.Payload, nil); err == nil {
				err = wire.WriteReply(conn, wire.Reply{Kind: wire.Prepared})
			}
		}
		if err != nil {
			return err
		}
	}
}

var sameImage = cmp.Options{cmpopts.EquateEmpty(), cmpopts.EquateComparable(netip.AddrPort{}, netip.Addr{}, netip.Prefix{})}

// Whatever a tree has done while it was recorded, the file has what there was at the end, once.
func TestNewestPages(t *testing.T) {
	s, r, ended := record(t, t.Context())
	before, m := tree(), tree()
	before.Objects[0].Bytes = 5 * image.PageSize
	brief := before.Processes[1]
	brief.PID, brief.Memory.Space, brief.Threads = 900, 7, []image.Thread{{TID: 900}}
	before.Processes = append(before.Processes, brief)
	s.round(before.Layout(0), slices.Concat(
		s.set(first, "old", 0x600, 0x601, 0x602, 0x603, 0x604, 0x60f),
		s.set(second, "mine", 0x600, 0x60f),
		s.set(7, "brief", 0x600),
		s.set(first, "patched", 0x400, 0x401),
		s.set(shared, "object", 0, 1, 4),
	), nil)
	l := m.Layout(1)
	// What was mapped anew has lost its pages, though nobody says so.
	l.Processes[0].Mappings[1].Fresh = []image.AddressRange{{Start: 0x60f000, End: 0x610000}}
	gone := []pageserver.Run{{Space: first, Range: pageserver.Range{First: 0x603, Pages: 1}}}
	s.round(l, slices.Concat(s.set(first, "new", 0x601, 0x605), s.set(first, "", 0x602, 0x401)), gone)
	s.round(m.Layout(2), s.set(first, "newest", 0x601), nil)
	s.state(m, nil)
	s.hear(wire.Prepared)
	s.conn.Close()
	if err := <-ended; err != nil {
		t.Error(err)
	}

	var want pagetest.Memory
	for page, content := range map[pageserver.PageNo]string{0x600: "old", 0x601: "newest", 0x604: "old", 0x605: "new", 0x400: "patched", 0x401: ""} {
		want.Set(first, page, []byte(content))
	}
	want.Set(second, 0x600, []byte("mine"))
	want.Set(second, 0x60f, []byte("mine"))
	want.Set(shared, 0, []byte("object"))
	want.Set(shared, 1, []byte("object"))
	for _, codec := range []pageserver.Codec{pageserver.None, pageserver.S2, pageserver.Zstd} {
		var file bytes.Buffer
		if err := r.Write(t.Context(), &file, about, codec, nil); err != nil {
			t.Fatal(err)
		}
		if got, err := checkpoint.Verify(bytes.NewReader(file.Bytes())); err != nil || got != about {
			t.Errorf("%+v, %v", got, err)
		}
		if written, pages := r.Progress(); written.Pages != pages || pages != 10 {
			t.Errorf("%d of %d pages were written", written.Pages, pages)
		}
		for range 2 { // as often as one likes
			p := play(t, file.Bytes())
			if diff := p.memory.Differs(&want); diff != "" {
				t.Error(diff)
			}
			if diff := cmp.Diff(m, p.image, sameImage); diff != "" {
				t.Errorf("image (-recorded +played):\n%s", diff)
			}
		}
	}
}

// A source whose tracker may have missed something is told what.
func TestMissedPages(t *testing.T) {
	s, r, _ := record(t, t.Context())
	m := tree()
	s.round(m.Layout(0), s.set(first, "old", 0x600, 0x601), nil)
	missed := s.set(first, "new", 0x601)
	runs := s.memory.Runs()
	digests, err := pageserver.DigestChunks(t.Context(), &s.memory, runs, 1)
	if err != nil {
		t.Fatal(err)
	}
	v := &wire.Verify{ChunkPages: 1, Repair: true, Runs: []wire.Run{{Space: first, First: 0x600, Pages: 2}}}
	for _, d := range digests {
		v.Digests = append(v.Digests, uint64(d))
	}
	s.state(m, v)
	if reply := s.hear(wire.Differs); !slices.Equal(reply.Runs, []wire.Run{{Space: first, First: 0x601, Pages: 1}}) {
		t.Errorf("what differs: %v", reply.Runs)
	}
	if _, err := s.sender.Round(t.Context(), pageserver.RoundSpec{N: 5, Runs: slices.Values(missed)}); err != nil {
		t.Fatal(err)
	}
	s.state(m, v)
	s.hear(wire.Prepared)
	var file bytes.Buffer
	if err := r.Write(t.Context(), &file, about, pageserver.S2, nil); err != nil {
		t.Fatal(err)
	}
	if diff := play(t, file.Bytes()).memory.Differs(&s.memory); diff != "" {
		t.Error(diff)
	}
}

// What a recorder cannot take the source hears.
func TestRefusedByRecorder(t *testing.T) {
	s, _, ended := record(t, t.Context())
	s.say(wire.KindQueues, nil, nil)
	if reply := s.hear(wire.Failed); !strings.Contains(reply.Reason, "message of kind 5") {
		t.Errorf("heard %q", reply.Reason)
	}
	if err := <-ended; err == nil {
		t.Error("the recorder has noticed nothing")
	}
}

// A shell that cannot be made of a file says why; a file that turns out to be damaged does, too.
func TestRefusedByShell(t *testing.T) {
	here, there := net.Pipe()
	go func() {
		defer there.Close()
		_ = wire.WriteReply(there, wire.Reply{Kind: wire.Failed, Reason: "no room"}) // the other end tells
	}()
	if err := standin.Play(t.Context(), here, strings.NewReader("pages")); err == nil || err.Error() != "no room" {
		t.Errorf("%v", err)
	}
	here.Close()

	here, there = net.Pipe()
	go func() { _, _ = io.Copy(io.Discard, there) }()
	damaged := errors.New("damaged")
	if err := standin.Play(t.Context(), here, io.MultiReader(strings.NewReader("pages"), reader{damaged})); !errors.Is(err, damaged) {
		t.Errorf("%v", err)
	}
	here.Close()

	here, there = net.Pipe()
	ctx, cancel := context.WithCancelCause(t.Context())
	gone := errors.New("nobody waits for it")
	cancel(gone)
	if err := standin.Play(ctx, here, strings.NewReader("pages")); !errors.Is(err, gone) {
		t.Errorf("%v", err)
	}
	here.Close()
	there.Close()
}

type reader struct{ err error }

func (r reader) Read([]byte) (int, error) { return 0, r.err }

// A file that the first program of this version has written is read by this one. What has come into the image since
// is zero. To write it anew, which is right only if the version is another one, remove it.
func TestFirstFile(t *testing.T) {
	const path = "testdata/1.checkpoint"
	m := tree()
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		s, r, _ := record(t, t.Context())
		s.round(m.Layout(0), slices.Concat(s.set(first, "first", 0x600), s.set(second, "second", 0x60f), s.set(shared, "shared", 2)), nil)
		s.state(m, nil)
		s.hear(wire.Prepared)
		var file bytes.Buffer
		if err := r.Write(t.Context(), &file, about, pageserver.Zstd, nil); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, file.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
		t.Fatalf("%s was not there, and has been written: it belongs to the repository", path)
	}
	file, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := checkpoint.Verify(bytes.NewReader(file)); err != nil || got != about {
		t.Errorf("%+v, %v", got, err)
	}
	p := play(t, file)
	if diff := cmp.Diff(m, p.image, sameImage); diff != "" {
		t.Errorf("image (-written +read):\n%s", diff)
	}
	var want pagetest.Memory
	want.Set(first, 0x600, []byte("first"))
	want.Set(second, 0x60f, []byte("second"))
	want.Set(shared, 2, []byte("shared"))
	if diff := p.memory.Differs(&want); diff != "" {
		t.Error(diff)
	}
}
