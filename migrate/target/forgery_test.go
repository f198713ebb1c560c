package target_test

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// These tests play a source that was taken over. It describes a process of one user, and adds a lie.

const his = 54321 // a user without an account

var limited = migrate.Options{Users: []uint32{his}}

// A forgery is an image that is being tampered with.
type forgery struct {
	*image.Image
	t       *testing.T
	process *image.Process
	thread  *image.Thread
}

// honest returns what makes images of an idle process of that user.
func honest(t *testing.T) func(*testing.T) *forgery {
	host := newSource(t)
	pid := startHis(t, "sleep", "1000")
	await(t, func() bool {
		return strings.HasPrefix(read(t, fmt.Sprintf("/proc/%d/syscall", pid)), fmt.Sprint(unix.SYS_CLOCK_NANOSLEEP, " "))
	})
	encoded := inventoryOf(t, host, pid, limited)
	return func(t *testing.T) *forgery {
		m, err := image.Decode(encoded, nil)
		if err != nil {
			t.Fatal(err)
		}
		m.Links = nil // the report on local data, which only an inventory has
		p := &m.Processes[0]
		return &forgery{m, t, p, &p.Threads[0]}
	}
}

// open gives the process a descriptor.
func (f *forgery) open(file image.File) {
	f.hold(len(f.Files))
	f.Files = append(f.Files, file)
}

// named is a file that both hosts see.
func (f *forgery) named(kind image.FileKind, path string, flags int) image.File {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		f.t.Fatal(err)
	}
	return image.File{Kind: kind, Path: path, Flags: flags, Identity: &image.Identity{Device: st.Dev, Inode: st.Ino, Mode: st.Mode}}
}

func (f *forgery) socket(s image.Socket) {
	s.Peer, s.To = image.None, image.None
	f.open(image.File{Kind: image.FileSocket, Socket: len(f.Sockets)})
	f.Sockets = append(f.Sockets, s)
}

func (f *forgery) listener(at string, uid uint32, options ...inet.Option) {
	f.open(image.File{Kind: image.FileTCP, TCP: &tcprepair.Socket{State: tcprepair.Listen, Local: netip.MustParseAddrPort(at), UID: uid, GID: uid, Options: options}})
}

// pair makes two connected unix sockets, of which the process has neither, and returns their files. In the first one a file is on its way.
func (f *forgery) pair(passed image.Index) (first, second image.Index) {
	at := len(f.Sockets)
	for i := range 2 {
		f.Files = append(f.Files, image.File{Kind: image.FileSocket, Socket: at + i})
		f.Sockets = append(f.Sockets, image.Socket{Type: unix.SOCK_STREAM, Peer: at + 1 - i, To: image.None, PeerUID: his, PeerGID: his})
	}
	f.Sockets[at].Queue = []image.Message{{Data: []byte{1}, Passed: []image.Index{passed}}}
	return len(f.Files) - 2, len(f.Files) - 1
}

// hold gives the process a descriptor of a file of the image.
func (f *forgery) hold(file image.Index) {
	f.process.Descriptors = append(f.process.Descriptors, image.Descriptor{FD: len(f.process.Descriptors), File: file})
}

// connection makes one of TCP, which the process does not have.
func (f *forgery) connection() image.Index {
	f.Files = append(f.Files, image.File{Kind: image.FileTCP, TCP: &tcprepair.Socket{
		State: tcprepair.Established, Local: netip.MustParseAddrPort("127.0.0.77:5130"), Remote: netip.MustParseAddrPort("127.0.0.77:5131"), UID: his, GID: his,
		Negotiated: tcprepair.Negotiated{MSS: 1000}, Buffers: inet.Buffers{Send: 1 << 16, Receive: 1 << 16},
	}})
	return len(f.Files) - 1
}

func (f *forgery) object(o image.Object) {
	o.Space, o.Bytes = 1000, image.PageSize
	f.open(image.File{Kind: image.FileObject, Object: len(f.Objects)})
	f.Objects = append(f.Objects, o)
}

func (f *forgery) encoded() []byte {
	data, err := f.Encode()
	if err != nil {
		f.t.Fatal(err)
	}
	return data
}

// A liar is the source's end of a migration.
type liar struct {
	*destination
	sender *pageserver.Sender
}

func (l liar) say(kind uint8, message interface{ Encode() ([]byte, error) }) {
	payload, err := message.Encode()
	if err != nil {
		l.t.Fatal(err)
	}
	if err := l.sender.Message(l.t.Context(), kind, payload); err != nil {
		l.t.Fatal(err)
	}
}

// ones is memory in which all bits are set.
type ones struct{}

func (ones) Read(_ pageserver.SpaceID, _ []pageserver.Range, buf []byte) ([]pageserver.Range, error) {
	for i := range buf {
		buf[i] = 0xff
	}
	return nil, nil
}

// tell has a destination prepare a process, of whose memory it sends nothing, and returns why it has not.
func (d *destination) tell(o migrate.Options, inventory, layout, state *forgery) (l liar, refused string) {
	if l, refused = d.begin(o, inventory); refused != "" {
		return l, refused
	}
	l.say(wire.KindLayout, layout.Layout(1))
	l.say(wire.KindState, &wire.State{Image: state.encoded()})
	return l, d.answer().Error
}

// begin has it make a shell, and listen.
func (d *destination) begin(o migrate.Options, inventory *forgery) (l liar, refused string) {
	l = liar{d, pageserver.NewSender(d.pages, ones{}, pageserver.SenderOptions{})}
	inventory.Clocks.Realtime = time.Now().UnixNano()
	if a := d.do(order{Do: "reserve", Inventory: inventory.encoded(), Options: o}); a.Error != "" || len(a.Blockers) > 0 {
		return l, fmt.Sprint(a.Error, a.Blockers)
	}
	d.t.Cleanup(func() { d.do(order{Do: "release"}) }) // unless it runs
	go func() { _, _ = io.Copy(io.Discard, d.pages) }()
	d.send(order{Do: "receive"})
	return l, ""
}

// scene is a directory with what is root's alone, and what all may read.
func scene(t *testing.T) string {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	daemon, err := net.ListenPacket("unixgram", at("daemon"))
	for _, err := range []error{
		err, os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755), os.Chmod(at("daemon"), 0o600), os.WriteFile(at("secret"), nil, 0o600), os.WriteFile(at("public"), []byte("kept"), 0o644),
		os.Mkdir(at("closed"), 0o700), os.Mkdir(at("closed/inner"), 0o755), unix.Mkfifo(at("fifo"), 0o644),
		os.Mkdir(at("tmp"), 0o777), unix.Chmod(at("tmp"), 0o1777), unix.Mknod(at("tmp/socket"), unix.S_IFSOCK|0o777, 0),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { daemon.Close() })
	return dir
}
