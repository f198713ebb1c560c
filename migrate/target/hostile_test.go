package target_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/raw"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

type lie struct {
	name, refused string
	tell          func(*forgery)
}

// gains are lies that a destination without a limit believes.
func gains(dir string) []lie {
	at := func(name string) string { return filepath.Join(dir, name) }
	allow := image.Filter{Program: []byte{6, 0, 0, 0, 0, 0, 0xff, 0x7f}} // ret SECCOMP_RET_ALLOW
	listens := func(path string, uid uint32) image.Socket {
		return image.Socket{Type: unix.SOCK_STREAM, Listens: true, PeerUID: uid, PeerGID: uid, Name: []byte("name"), File: &image.SocketFile{Path: path, UID: his, GID: his, Mode: 0o777}}
	}
	shared := func(uid uint32, attributes ...image.Attribute) func(*forgery) {
		return func(f *forgery) {
			name := fmt.Sprint("/dev/shm/pagurus-hostile-", os.Getpid())
			f.object(image.Object{Kind: image.ObjectCarried, Name: name, UID: uid, GID: uid, Mode: 0o4755, Carried: &image.Carried{Paths: []string{name}, Attributes: attributes}})
		}
	}
	setuid := image.Attribute{Name: "security.capability", Value: []byte{1, 0, 0, 2, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0}} // cap_setuid=ep
	return []lie{
		{"root", "belongs to user 0", func(f *forgery) { f.thread.Credentials.UIDs[2] = 0 }},
		{"a group", "is in group 6", func(f *forgery) { f.thread.Credentials.Groups = []uint32{6} }},
		{"a capability", "has capabilities", func(f *forgery) { f.thread.Credentials.Permitted = 1 << unix.CAP_SETUID }},
		{"secure bits", "securebits", func(f *forgery) { f.thread.Credentials.SecureBits = 4 }},
		{"setuid programs that stay root", "bounding set", func(f *forgery) { f.thread.Credentials.Bounding &^= 1 << unix.CAP_SETUID }},
		{"a filter for setuid programs", "seccomp filter", func(f *forgery) { f.thread.Filters = []image.Filter{allow} }},
		{"a root for setuid programs", "root directory", func(f *forgery) { f.process.Root = at("tmp") }},
		{"a priority", "raised priority", func(f *forgery) { f.thread.IOPriority = 1 << 13 }},
		{"a weight", "cpu.weight", func(f *forgery) { f.Limits = map[string]uint64{"cpu.weight": 10_000} }},
		{"an alarm clock", "wakes the host", func(f *forgery) {
			f.open(image.File{Kind: image.FileTimer, Timer: &image.TimerFD{Clock: 1<<32 | unix.CLOCK_BOOTTIME_ALARM}})
		}},
		{"a host that stays awake", "EPOLLWAKEUP", func(f *forgery) {
			f.open(image.File{Kind: image.FileEvent, Event: &image.Event{}})
			f.open(image.File{Kind: image.FileEpoll, Epoll: []image.Watch{{FD: 100, File: len(f.Files) - 1, Events: unix.EPOLLWAKEUP}}})
		}},
		{"a budget for polling", "busy-poll budget", func(f *forgery) { f.open(image.File{Kind: image.FileEpoll, BusyPoll: 65 << 32}) }},
		{"a device", "is a device", func(f *forgery) { f.open(image.File{Kind: image.FileKernel, Path: "/dev/null"}) }}, // as /dev/tty, which is the agent's
		{"another's login", "audit log", func(f *forgery) { f.process.Login = 0 }},
		{"a child of root's", "belongs to user 0", func(f *forgery) {
			f.process.Ended = []image.Ended{{PID: f.process.PID + 1, PGID: f.process.PGID, SID: f.process.SID}}
		}},
		{"a secret", "may not open", func(f *forgery) { f.open(f.named(image.FileRegular, at("secret"), unix.O_RDONLY)) }},
		{"a file to write", "may not open", func(f *forgery) { f.open(f.named(image.FileRegular, at("public"), unix.O_RDWR)) }},
		{"a secret as the kernel's", "may not open", func(f *forgery) { f.open(image.File{Kind: image.FileKernel, Path: at("secret")}) }},
		{"a secret by way of a process", "may not open", func(f *forgery) { f.open(image.File{Kind: image.FileKernel, Path: "/proc/1/root" + at("secret")}) }},
		{"the agent's memory", "may not open", func(f *forgery) { f.open(image.File{Kind: image.FileKernel, Path: "/proc/1/mem", Flags: unix.O_RDWR}) }},
		{"the agent's addresses", "may not open", func(f *forgery) { f.open(image.File{Kind: image.FileKernel, Path: "/proc/1/maps"}) }},
		{"a secret as a terminal", "has its terminal open as", func(f *forgery) {
			f.Terminals = []image.Terminal{{Number: 99, UID: his, Session: f.process.PID, Settings: image.TerminalSettings{Characters: make([]byte, 19)}}}
			f.process.TTY = int(unix.Mkdev(136, 99))
			f.open(image.File{Kind: image.FileTerminal, Path: at("secret")})
		}},
		{"a control group", "permission denied", func(f *forgery) {
			f.open(image.File{Kind: image.FileGroup, Path: "cgroup.procs", Flags: unix.O_WRONLY})
		}},
		{"another's namespace", "a namespace of process", func(f *forgery) {
			f.process.Ended = []image.Ended{{PID: f.process.PID + 1, PGID: f.process.PGID, SID: f.process.SID, UID: his}}
			f.open(image.File{Kind: image.FileNamespace, Path: "net", Of: f.process.PID + 1})
		}},
		{"the other end of a named pipe", "permission denied", func(f *forgery) {
			f.Pipes = []image.Pipe{{Bytes: image.PageSize}}
			f.open(f.named(image.FilePipe, at("fifo"), unix.O_RDONLY))
			f.open(image.File{Kind: image.FilePipe, Flags: unix.O_RDWR})
		}},
		{"a closed directory", "may not open", func(f *forgery) { f.process.Cwd = at("closed/inner") }},
		{"a closed directory from below", "may not open", func(f *forgery) {
			f.process.Cwd, f.process.CwdRemoved = at("closed/inner/gone"), &image.Removed{Mode: 0o700, UID: his}
		}},
		{"a watch", "permission denied", func(f *forgery) {
			f.open(image.File{Kind: image.FileInotify, Inotify: &image.Inotify{Watches: []image.InotifyWatch{{Number: 1, Path: at("closed"), Mask: unix.IN_CREATE}}}})
		}},
		{"fanotify", "kind fanotify", func(f *forgery) { f.open(image.File{Kind: image.FileFanotify, Fanotify: &image.Fanotify{}}) }},
		{"a lease", "a lease on", func(f *forgery) {
			file := f.named(image.FileRegular, at("public"), unix.O_RDONLY)
			file.Locks = []image.Lock{{Kind: image.LockLease}}
			f.open(file)
		}},
		{"signals in root's name", "sends signals", func(f *forgery) {
			f.open(image.File{Kind: image.FileEvent, Event: &image.Event{}, Owner: &image.Owner{Type: 1, ID: 1, Signal: 9}})
		}},
		{"a setuid program", "belongs to user 0", shared(0)},
		{"a program with capabilities", "security.capability", shared(his, setuid)},
		{"a deleted program with capabilities", "security.capability", func(f *forgery) {
			f.object(image.Object{Kind: image.ObjectDeletedFile, Name: at("gone"), UID: his, GID: his, Mode: 0o755, Attributes: []image.Attribute{setuid}})
		}},
		{"a deleted file by way of a process", "recreating the deleted", func(f *forgery) {
			f.object(image.Object{Kind: image.ObjectDeletedFile, Name: "/proc/1/root" + at("closed/gone"), UID: his, GID: his})
		}},
		{"root's queue", "belongs to user 0", func(f *forgery) {
			f.PosixQueues = []image.PosixQueue{{Name: fmt.Sprint("pagurus-hostile-", os.Getpid()), Most: 1, Bytes: 1}}
		}},
		{"a raw socket", "kind raw", func(f *forgery) {
			f.open(image.File{Kind: image.FileRaw, Raw: &raw.Socket{Protocol: unix.IPPROTO_TCP}})
		}},
		{"netlink in root's name", "not permitted", func(f *forgery) {
			f.open(image.File{Kind: image.FileNetlink, Netlink: &image.Netlink{Type: unix.SOCK_RAW, Protocol: unix.NETLINK_ROUTE, Port: uint32(os.Getpid()) << 8, ToPort: 1}})
		}},
		{"a low port", "port below", func(f *forgery) { f.listener("127.0.0.77:513", his) }},
		{"a share of root's port", "created by user 0", func(f *forgery) { f.listener("127.0.0.77:5130", 0) }},
		{"a mark", "requires root", func(f *forgery) {
			f.listener("127.0.0.77:5130", his, inet.Option{Level: unix.SOL_SOCKET, Name: unix.SO_MARK, Value: make([]byte, 4)}, inet.Option{Level: unix.SOL_SOCKET, Name: unix.SO_MARK, Value: []byte{1, 0, 0, 0}})
		}},
		{"polling that keeps a processor", "requires root", func(f *forgery) {
			f.listener("127.0.0.77:5130", his, inet.Option{Level: unix.SOL_SOCKET, Name: unix.SO_PREFER_BUSY_POLL, Value: []byte{1, 0, 0, 0}})
		}},
		{"a datagram for another", "has a datagram for", func(f *forgery) {
			own, other := netip.MustParseAddrPort("127.0.0.77:5130"), netip.MustParseAddrPort("127.0.0.77:53")
			f.open(image.File{Kind: image.FileUDP, UDP: &udp.Socket{Local: own, UID: his, GID: his, Queue: []udp.Datagram{{From: own, To: other}}}})
		}},
		{"a datagram for the other version of IP", "has a datagram for", func(f *forgery) {
			own, other := netip.MustParseAddrPort("0.0.0.0:5130"), netip.MustParseAddrPort("[::1]:5130")
			f.open(image.File{Kind: image.FileUDP, UDP: &udp.Socket{Local: own, UID: his, GID: his, Queue: []udp.Datagram{{From: other, To: other}}}})
		}},
		{"a datagram with a mark", "with a mark", func(f *forgery) {
			own := netip.MustParseAddrPort("127.0.0.77:5130")
			f.open(image.File{Kind: image.FileUDP, UDP: &udp.Socket{Local: own, UID: his, GID: his, Unfinished: &udp.Unfinished{From: own.Addr(), To: own, Mark: 1}}})
		}},
		{"repair mode", "dropped by a checkpoint", func(f *forgery) {
			f.listener("127.0.0.77:5130", his)
			f.Files[len(f.Files)-1].Cut = &image.Cut{}
		}},
		{"a daemon's socket", "which is not a system log socket", func(f *forgery) { f.socket(image.Socket{Type: unix.SOCK_DGRAM, ToName: []byte(at("daemon"))}) }},
		{"a listener in root's name", "created by user 0", func(f *forgery) { f.socket(listens(at("tmp/own"), 0)) }},
		{"a socket in root's directory", "may not open", func(f *forgery) { f.socket(listens(at("new"), his)) }},
		{"a socket in the place of root's", "may not open", func(f *forgery) { f.socket(listens(at("tmp/socket"), his)) }},
		{"a message of root's", "a message from user 0", func(f *forgery) {
			f.socket(image.Socket{Type: unix.SOCK_DGRAM, Name: []byte("\x00pagurus-hostile"), Queue: []image.Message{{Known: true}}})
		}},
	}
}

// Under a limit the lies get nowhere, whether they are told at preflight or only in the freeze. Without one they do: so they are well told.
func TestHostileSource(t *testing.T) {
	testenv.Long(t)
	truth, dir := honest(t), scene(t)
	t.Run("the truth", func(t *testing.T) {
		if _, refused := newDestination(t).tell(limited, truth(t), truth(t), truth(t)); refused != "" {
			t.Error(refused)
		}
	})
	for _, lie := range gains(dir) {
		for when, tt := range map[string]struct {
			options migrate.Options
			early   bool
			refused string
		}{"believed": {}, "early": {limited, true, lie.refused}, "late": {limited, false, lie.refused}} {
			t.Run(lie.name+", "+when, func(t *testing.T) {
				if when == "believed" {
					testenv.Long(t)
				}
				inventory, forged := truth(t), truth(t)
				if lie.tell(forged); tt.early {
					inventory = forged
				}
				if _, refused := newDestination(t).tell(tt.options, inventory, forged, forged); !strings.Contains(refused, tt.refused) || tt.refused == "" && refused != "" {
					t.Errorf("the destination says %q", refused)
				}
			})
		}
	}
}

// What no process can have is refused without a limit, too.
func TestImpossibleImages(t *testing.T) {
	testenv.Long(t)
	truth, dir := honest(t), scene(t)
	public := filepath.Join(dir, "public")
	others, err := unix.SysvShmGet(unix.IPC_PRIVATE, image.PageSize, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = unix.SysvShmCtl(others, unix.IPC_RMID, nil) })
	segment := func(id int) image.Object {
		return image.Object{Kind: image.ObjectSegment, ID: id, Detached: true, UID: his, GID: his, Mode: 0o666}
	}
	victim := fmt.Sprint("\x00pagurus-victim-", os.Getpid())
	daemon, err := net.ListenPacket("unixgram", "@"+victim[1:])
	if err != nil {
		t.Fatal(err)
	}
	defer daemon.Close()
	var layout *forgery
	for _, lie := range []lie{
		{"a file that is emptied", "invalid image", func(f *forgery) { f.open(f.named(image.FileRegular, public, unix.O_RDONLY|unix.O_TRUNC)) }},
		{"datagrams without a socket", "invalid image", func(f *forgery) { f.open(image.File{Kind: image.FileSignal, UDP: &udp.Socket{}}) }},
		{"an option with an address", "unsupported socket option", func(f *forgery) {
			f.socket(image.Socket{Type: unix.SOCK_DGRAM, Options: []image.Option{{Level: unix.SOL_SOCKET, Name: unix.SO_ATTACH_FILTER, Value: make([]byte, 16)}}})
		}},
		{"a stream that sends datagrams", "cannot have a datagram destination", func(f *forgery) {
			f.socket(image.Socket{Type: unix.SOCK_STREAM, Listens: true, Name: []byte("\x00pagurus-hostile")})
			for i := range 2 { // of which the second would wait
				f.socket(image.Socket{Type: unix.SOCK_STREAM})
				f.Sockets[1+i].To = 0
			}
		}},
		{"a stream that has got datagrams", "to one of type", func(f *forgery) {
			f.socket(image.Socket{Type: unix.SOCK_STREAM, Name: []byte(victim), Queue: []image.Message{{Data: []byte("from root")}}})
		}},
		{"a connection on its way in what is on its way", "no descriptor in the image leads to it", func(f *forgery) {
			inner, _ := f.pair(f.connection())
			outer, _ := f.pair(inner)
			f.hold(outer)
		}},
		{"a peer that is another one's", "invalid image", func(f *forgery) {
			first, _ := f.pair(f.connection())
			f.hold(first)
			f.socket(image.Socket{Type: unix.SOCK_STREAM, PeerUID: his, PeerGID: his})
			f.Sockets[2].Peer = 1 // which sends what is the first one's
		}},
		{"two descriptions of a terminal's master", "invalid image", func(f *forgery) { // one would undo what is done for the other
			f.Terminals = []image.Terminal{{Number: 99, UID: his, Settings: image.TerminalSettings{Characters: make([]byte, 19)}}}
			for range 2 {
				f.open(image.File{Kind: image.FileTerminal, Master: true, Flags: unix.O_RDWR})
			}
		}},
		{"a watch of what nobody has", "no process has open", func(f *forgery) {
			f.open(image.File{Kind: image.FileEpoll, Epoll: []image.Watch{{FD: 100, File: len(f.Files) + 1, Events: unix.EPOLLIN}}})
			f.Files = append(f.Files, image.File{Kind: image.FileEvent, Event: &image.Event{}})
		}},
		{"more processes than an agent has threads", "process count 4001", func(f *forgery) {
			f.Processes = slices.Repeat(f.Processes, image.MaxProcesses+1)
		}},
		{"more streams than an agent keeps", "257 standard streams", func(f *forgery) {
			f.Pipes = slices.Repeat([]image.Pipe{{Relay: &image.Relay{}}}, 257)
		}},
		{"a stream that fills the journal", "too long", func(f *forgery) { f.Pipes = []image.Pipe{{Relay: &image.Relay{Token: make([]byte, 1<<20)}}} }},
		{"a thread's home node", "home node (-1)", func(f *forgery) { f.process.Threads[0].Policy.Home = -1 }},
		{"huge pages that are none", "invalid image", func(f *forgery) { f.object(image.Object{Kind: image.ObjectMemfd, Name: "huge", HugePage: 1}) }},
		{"fresh ranges that overlap", "newly mapped range", func(f *forgery) {
			m := &f.process.Memory.Mappings[0]
			m.Fresh = []image.AddressRange{m.AddressRange, m.AddressRange}
		}},
		{"a layout of nobody", "0 processes", func(*forgery) {
			layout.object(segment(others + 1000))
			layout.Processes = nil
		}},
		{"another's segment", "changed from", func(f *forgery) {
			layout.object(segment(others + 1000))
			f.object(segment(others))
		}},
		{"what is behind a segment", "has only 4096 bytes", func(f *forgery) {
			for _, f := range []*forgery{layout, f} {
				behind := image.Mapping{AddressRange: image.AddressRange{Start: 1 << 20, End: 1<<20 + image.PageSize}, Shared: true, Backing: image.BackingObject, Object: len(f.Objects), Offset: image.PageSize, HugePage: 1 << 30}
				f.object(segment(others + 1000))
				f.process.Memory.Mappings = append([]image.Mapping{behind}, f.process.Memory.Mappings...)
			}
		}},
	} {
		t.Run(lie.name, func(t *testing.T) {
			state := truth(t)
			layout = truth(t)
			lie.tell(state)
			if _, refused := newDestination(t).tell(migrate.Options{}, truth(t), layout, state); !strings.Contains(refused, lie.refused) {
				t.Errorf("the destination says %q", refused)
			}
		})
	}
	var is unix.SysvShmDesc
	if _, err := unix.SysvShmCtl(others, unix.IPC_STAT, &is); err != nil || is.Perm.Uid != 0 || read(t, public) != "kept" {
		t.Errorf("the segment belongs to user %d, %v; the file has %q", is.Perm.Uid, err, read(t, public))
	}
}

// The source's vDSO is written into the shell while that is root's, and the code of our calls may lie right behind it.
func TestLongVDSO(t *testing.T) {
	forged := honest(t)(t)
	vdso := &forged.Host.VDSO
	vdso.Digest[0]++
	vdso.Code = append(vdso.Code, make([]byte, image.PageSize)...)
	if _, refused := newDestination(t).tell(limited, forged, forged, forged); !strings.Contains(refused, fmt.Sprintf("the source vDSO is %d bytes", len(vdso.Code))) {
		t.Errorf("the destination says %q", refused)
	}
}

// A path by way of /proc would lead into what the agent has open.
func TestWatchByWayOfTheAgent(t *testing.T) {
	forged := honest(t)(t)
	forged.open(image.File{Kind: image.FileInotify, Inotify: &image.Inotify{Watches: []image.InotifyWatch{{Number: 1, Path: "/proc/self/root/tmp", Mask: unix.IN_CREATE}}}})
	if _, refused := newDestination(t).tell(limited, forged, forged, forged); !strings.Contains(refused, unix.ELOOP.Error()) {
		t.Errorf("the destination says %q", refused)
	}
}

// To open a named pipe is to wait for its other end.
func TestPipeAsKernelFile(t *testing.T) {
	forged := honest(t)(t)
	forged.open(image.File{Kind: image.FileKernel, Path: filepath.Join(scene(t), "fifo")})
	if _, refused := newDestination(t).tell(limited, forged, forged, forged); !strings.Contains(refused, "named pipe") {
		t.Errorf("the destination says %q", refused)
	}
}

// A mapping without a file may name any.
func TestFileOfNoMapping(t *testing.T) {
	forged := honest(t)(t)
	stack := forged.process.Memory.At(forged.process.Memory.Marks.StartStack)
	stack.File = 1 << 20
	if _, refused := newDestination(t).tell(limited, forged, forged, forged); refused != "" {
		t.Errorf("the destination says %q", refused)
	}
}

// A deleted library was root's. It arrives, and is the user's: who runs it gains nothing.
func TestDeletedFileOfAnother(t *testing.T) {
	truth, d := honest(t), newDestination(t)
	forged := truth(t)
	forged.object(image.Object{Kind: image.ObjectDeletedFile, Name: filepath.Join(scene(t), "gone"), Mode: 0o4755})
	if _, refused := d.tell(limited, truth(t), forged, forged); refused != "" {
		t.Fatal(refused)
	}
	var st unix.Stat_t
	if err := unix.Stat(fmt.Sprintf("/proc/%d/root/proc/%d/fd/3", d.pid, forged.process.PID), &st); err != nil || st.Uid != his || st.Gid != his {
		t.Errorf("it belongs to user %d and group %d, %v", st.Uid, st.Gid, err)
	}
}

// So is a removed directory, and a deleted file may have been where he cannot go.
func TestRemovedOfAnother(t *testing.T) {
	truth, d, dir := honest(t), newDestination(t), scene(t)
	forged := truth(t)
	forged.open(image.File{Kind: image.FileDirectory, Path: filepath.Join(dir, "gone"), Removed: &image.Removed{Mode: 0o2777, GID: 6}})
	forged.object(image.Object{Kind: image.ObjectDeletedFile, Name: filepath.Join(dir, "closed/inner/gone")})
	if _, refused := d.tell(limited, truth(t), forged, forged); refused != "" {
		t.Fatal(refused)
	}
	fds := fmt.Sprintf("/proc/%d/fd/", d.arrived(forged.process.PID))
	var st unix.Stat_t
	if err := unix.Stat(fds+"3", &st); err != nil || st.Uid != his || st.Gid != his {
		t.Errorf("the directory belongs to user %d and group %d, %v", st.Uid, st.Gid, err)
	}
	if link, err := os.Readlink(fds + "4"); err != nil || filepath.Dir(link) != dir {
		t.Errorf("the file is %s, %v", link, err)
	}
}

// A connection may be on its way in a socket that the process has. In one that is on its way itself, preflight refuses it.
func TestPassedConnection(t *testing.T) {
	truth := honest(t)
	for depth, want := range map[int]string{1: "", 2: "no process has the socket"} {
		t.Run(fmt.Sprint(depth), func(t *testing.T) {
			forged := truth(t)
			file := forged.connection()
			for range depth {
				file, _ = forged.pair(file)
			}
			forged.hold(file)
			if _, refused := newDestination(t).tell(limited, truth(t), forged, forged); !strings.Contains(refused, want) || want == "" && refused != "" {
				t.Errorf("the destination says %q", refused)
			}
		})
	}
}

// A terminal that has no owner gets none by O_ASYNC: its signals would be sent in root's name.
func TestSignalsOfTerminal(t *testing.T) {
	truth, d := honest(t), newDestination(t)
	forged := truth(t)
	for number := range 2 {
		forged.Terminals = append(forged.Terminals, image.Terminal{Number: number, UID: his, Settings: image.TerminalSettings{Characters: make([]byte, 19)}})
		forged.Files = append(forged.Files, image.File{Kind: image.FileTerminal, Terminal: number, Master: true, Flags: unix.O_RDWR | unix.O_ASYNC, Owner: &image.Owner{Signal: 9}})
	}
	terminal := len(forged.Files) - 2
	socket, _ := forged.pair(terminal + 1)
	forged.hold(terminal)
	forged.hold(socket)
	options := limited
	options.AllowDegraded = true // they get other numbers
	if _, refused := d.tell(options, truth(t), forged, forged); refused != "" {
		t.Fatal(refused)
	}
	control := make([]byte, unix.CmsgSpace(4))
	if _, _, _, _, err := unix.Recvmsg(d.borrow(forged, 4), make([]byte, 1), control, unix.MSG_CMSG_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	passed := int(binary.NativeEndian.Uint32(control[unix.SizeofCmsghdr:]))
	defer unix.Close(passed)
	for what, fd := range map[string]int{"open": d.borrow(forged, 3), "on its way": passed} {
		flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		if owner, err := unix.FcntlInt(uintptr(fd), unix.F_GETOWN, 0); err != nil || owner != 0 || flags&unix.O_ASYNC == 0 {
			t.Errorf("the one that is %s has the owner %d and the flags %#o, %v", what, owner, flags, err)
		}
	}
}

// A thread whose calls are dispatched by what is not there dies, and no tracer can help it: not as root, with a core in any directory.
func TestCoreOfRoot(t *testing.T) {
	truth, d, dir := honest(t), newDestination(t), scene(t)
	forged := truth(t)
	second := *forged.thread
	second.TID, second.Dispatch = forged.process.PID+1, image.UserDispatch{Mode: 1, Selector: image.PageSize}
	second.Pending = [][]byte{append([]byte{byte(unix.SIGUSR1)}, make([]byte, 127)...)} // for which it makes a call
	forged.process.Cwd, forged.process.Threads = dir, append(forged.process.Threads, second)
	if _, refused := d.tell(limited, truth(t), forged, forged); refused != "" {
		t.Error(refused)
	}
	if cores, _ := filepath.Glob(dir + "/core*"); len(cores) > 0 {
		t.Errorf("there is %v", cores)
	}
}

// The user can remove a segment that was made in his name, and wait until another's has its identifier.
func TestSegmentReplaced(t *testing.T) {
	truth := honest(t)
	for name, use := range map[string]func(*forgery){
		"attached": func(f *forgery) {
			at := image.AddressRange{Start: 1 << 20, End: 1<<20 + image.PageSize}
			mapping := image.Mapping{AddressRange: at, Shared: true, Backing: image.BackingObject, Flags: image.FlagMayWrite}
			f.process.Memory.Mappings = append([]image.Mapping{mapping}, f.process.Memory.Mappings...)
		},
		"given to him": func(*forgery) {},
	} {
		t.Run(name, func(t *testing.T) {
			d, forged, id := newDestination(t), truth(t), 4711<<15+4711
			forged.Objects = []image.Object{{Kind: image.ObjectSegment, ID: id, Space: 1000, Bytes: image.PageSize, Detached: true, UID: his, GID: his, Mode: 0o666}}
			l, refused := d.begin(limited, truth(t))
			if refused != "" {
				t.Fatal(refused)
			}
			l.say(wire.KindLayout, forged.Layout(1))
			var is unix.SysvShmDesc
			stat := func() error { _, err := unix.SysvShmCtl(id, unix.IPC_STAT, &is); return err }
			await(t, func() bool { return stat() == nil && is.Dtime != 0 }) // the agent has opened it
			_, err := unix.SysvShmCtl(id, unix.IPC_RMID, nil)
			err = errors.Join(err, os.WriteFile("/proc/sys/kernel/shm_next_id", fmt.Append(nil, id), 0))
			others, made := unix.SysvShmGet(unix.IPC_PRIVATE, image.PageSize, 0o600)
			t.Cleanup(func() { _, _ = unix.SysvShmCtl(others, unix.IPC_RMID, nil) })
			if err = errors.Join(err, made); err != nil || others != id {
				t.Fatal(others, err)
			}
			use(forged)
			l.say(wire.KindLayout, forged.Layout(2))
			_ = l.sender.Message(t.Context(), wire.KindState, encodedState(t, forged)) // it may have hung up
			if refused := d.answer().Error; !strings.Contains(refused, "created by user 0") {
				t.Errorf("the destination says %q", refused)
			}
			d.do(order{Do: "release"})
			if err := stat(); err != nil || is.Perm.Uid != 0 {
				t.Errorf("it belongs to user %d, %v", is.Perm.Uid, err)
			}
		})
	}
}

func encodedState(t *testing.T, f *forgery) []byte {
	data, err := (&wire.State{Image: f.encoded()}).Encode()
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// Instances of inotify count as the user's: he gets no more than he could make.
func TestWatchersCountAsHis(t *testing.T) {
	truth, most := honest(t), 0
	if _, err := fmt.Sscan(read(t, "/proc/sys/fs/inotify/max_user_instances"), &most); err != nil {
		t.Fatal(err)
	}
	limit, err := rights.New(t.Context(), limited, his)
	if err != nil {
		t.Fatal(err)
	}
	err = limit.Do(func() error {
		for range most {
			fd, err := unix.InotifyInit1(unix.IN_CLOEXEC)
			if err != nil {
				break // he has some already
			}
			t.Cleanup(func() { unix.Close(fd) })
		}
		return nil
	})
	forged := truth(t)
	forged.open(image.File{Kind: image.FileInotify, Inotify: &image.Inotify{}})
	if _, refused := newDestination(t).tell(limited, truth(t), forged, forged); err != nil || !strings.Contains(refused, unix.EMFILE.Error()) {
		t.Errorf("the destination says %q, %v", refused, err)
	}
}

// A message queue counts as its owner's: root's daemons can make theirs as before.
func TestQueueCountsAsHis(t *testing.T) {
	python := needPython(t)
	truth, d := honest(t), newDestination(t)
	forged := truth(t)
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_MSGQUEUE, &limit); err != nil {
		t.Fatal(err)
	}
	const most, bytes = 10, 8192 // which anybody may have (mq_overview(7))
	for i := range min(limit.Cur/(most*(bytes+100)), 50) {
		forged.open(image.File{Kind: image.FileQueue, Queue: len(forged.PosixQueues)})
		forged.PosixQueues = append(forged.PosixQueues, image.PosixQueue{Name: fmt.Sprint("pagurus-hostile-", i), Removed: true, UID: his, GID: his, Most: most, Bytes: bytes})
	}
	if _, refused := d.tell(limited, truth(t), forged, forged); refused != "" {
		t.Fatal(refused)
	}
	program := `import ctypes, os
c = ctypes.CDLL(None)
assert c.mq_open(b"/pagurus-roots", os.O_CREAT, 0o600, (ctypes.c_long * 8)(0, 10, 8192)) >= 0 and c.mq_unlink(b"/pagurus-roots") == 0`
	if said, err := exec.CommandContext(t.Context(), python, "-c", program).CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, said)
	}
}

// A host that admits some users alone does not depend on who orders the move.
func TestAdmit(t *testing.T) {
	truth := honest(t)
	for name, tt := range map[string]struct {
		options migrate.Options
		uid     uint32
		refused string
	}{
		"his":                    {migrate.Options{}, his, ""},
		"root's":                 {migrate.Options{}, 0, "belongs to user 0"},
		"root's, who is allowed": {migrate.Options{Users: []uint32{0, his}}, 0, "belongs to user 0"},
		"for others":             {migrate.Options{Users: []uint32{0}}, 0, "does not accept processes of users [0]"},
		"with files":             {migrate.Options{CarryFiles: migrate.CarryOverwrite}, his, "cannot carry files"},
	} {
		t.Run(name, func(t *testing.T) {
			d, state := newDestination(t), truth(t)
			d.do(order{Do: "admit", Users: []uint32{1, his}})
			state.thread.Credentials.UIDs[2] = tt.uid
			if _, refused := d.tell(tt.options, truth(t), state, state); !strings.Contains(refused, tt.refused) || tt.refused == "" && refused != "" {
				t.Errorf("the destination says %q", refused)
			}
		})
	}
}

// Signals that follow a process reach nobody else, though the source has said that he led its session.
func TestSignalsForOthers(t *testing.T) {
	truth, d := honest(t), newDestination(t)
	victim := d.do(order{Do: "start"}).PID
	forged := truth(t)
	forged.process.JobStopped = true // it has no memory to run with
	forged.process.PGID, forged.process.SID = victim, victim
	l, refused := d.tell(limited, truth(t), truth(t), forged)
	if a := d.do(order{Do: "commit"}); refused != "" || a.Error != "" {
		t.Fatal(refused, a.Error)
	}
	kill := [][]byte{append([]byte{byte(unix.SIGKILL)}, make([]byte, 127)...)}
	l.say(wire.KindSignals, &wire.Signals{Processes: []wire.ProcessSignals{{PID: victim, Shared: kill}, {PID: forged.process.PID, Shared: kill}}})
	status := func(pid int) string { return read(t, fmt.Sprintf("/proc/%d/root/proc/%d/status", d.pid, pid)) }
	await(t, func() bool { return strings.Contains(status(forged.process.PID), "(zombie)") })
	if !strings.Contains(status(victim), "ShdPnd:\t0000000000000000") { // where SIGKILL stays, to the end
		t.Error("the other one was killed, too")
	}
}

// Pages that come after the decision are not placed: the process may have executed a setuid program, or another one have its PID.
func TestLatePages(t *testing.T) {
	truth, d := honest(t), newDestination(t)
	forged := truth(t)
	forged.process.JobStopped = true // it has no memory to run with
	l, refused := d.tell(limited, truth(t), forged, forged)
	if a := d.do(order{Do: "commit"}); refused != "" || a.Error != "" {
		t.Fatal(refused, a.Error)
	}
	mappings := forged.process.Memory.Mappings
	at := mappings[slices.IndexFunc(mappings, func(m image.Mapping) bool { return m.Backing == image.BackingAnonymous && m.Private() })].Start
	run := pageserver.Run{Space: pageserver.SpaceID(forged.process.Memory.Space), Range: pageserver.Range{First: pageserver.PageNo(at / image.PageSize), Pages: 1}}
	// The stream ends by the pages, or else by a message that it does not know. Either way nothing is placed after that.
	_, _ = l.sender.Round(t.Context(), pageserver.RoundSpec{N: 2, Runs: slices.Values([]pageserver.Run{run})})
	await(t, func() bool { return l.sender.Message(t.Context(), wire.KindBarrier, nil) != nil })
	memory, err := os.Open(fmt.Sprintf("/proc/%d/root/proc/%d/mem", d.pid, forged.process.PID))
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	var first [1]byte
	if _, err := memory.ReadAt(first[:], int64(at)); err != nil || first[0] != 0 {
		t.Errorf("its memory has %#x, %v", first, err)
	}
}

// Nobody's connection is reset, or taken in, by saying that it has waited at a listener with another port.
func TestQueuesOfOthers(t *testing.T) {
	truth, d := honest(t), newDestination(t)
	forged := truth(t)
	forged.process.JobStopped, forged.Waiting = true, 1
	forged.listener("127.0.0.77:5132", his)
	l, refused := d.tell(limited, truth(t), forged, forged)
	if refused != "" {
		t.Fatal(refused)
	}
	other := forged.Files[forged.connection()].TCP
	l.say(wire.KindQueues, &image.AcceptQueues{Queues: []image.AcceptQueue{{PID: forged.process.PID, FD: 3, Connections: []*tcprepair.Socket{other}}}})
	if a := d.do(order{Do: "commit"}); !strings.Contains(fmt.Sprint(a), "where the process does not listen") {
		t.Errorf("%+v", a)
	}
}

// Who stands in for another user's process does not give way to one that is said to come home.
func TestStandInOfAnother(t *testing.T) {
	truth := honest(t)
	for _, o := range []migrate.Options{limited, {}} {
		d, forged := newDestination(t), truth(t)
		victim := d.do(order{Do: "start"}).PID
		forged.process.PID, forged.thread.TID, forged.process.PGID, forged.process.SID = victim, victim, victim, victim
		forged.Life, forged.Clocks.Realtime = &image.Relay{ID: anyLife, Host: "test", Address: "nowhere", Input: true}, time.Now().UnixNano()
		a := d.do(order{Do: "reserve", Inventory: forged.encoded(), Options: o})
		status := read(t, fmt.Sprintf("/proc/%d/root/proc/%d/status", d.pid, victim))
		if spared := strings.Contains(status, "ShdPnd:\t0000000000000000"); spared != o.Unprivileged() {
			t.Errorf("limited to %v, it is spared: %v; %+v", o.Users, spared, a)
		}
	}
}

// To the kernel the user -1 means "as before", which is root in a shell. That is seen before the process may run, also without a limit.
func TestNobodyStaysRoot(t *testing.T) {
	truth := honest(t)
	forged := truth(t)
	forged.thread.Credentials.UIDs[2] = 1<<32 - 1
	if _, refused := newDestination(t).tell(migrate.Options{}, forged, forged, forged); !strings.Contains(refused, "would gain privileges") {
		t.Errorf("the destination says %q", refused)
	}
}
