package target_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

var (
	mangled = flag.Int("mangled", 50, "how many images TestMangledImages tries")
	every   = flag.Int("every", 51, "TestExtremeNumbers tries one in so many")
)

// Fuzzing ends where an image is decoded. This goes on: whatever is made of one that chance has mangled, the agent lives and answers.
func TestMangledImages(t *testing.T) {
	testenv.Long(t)
	truth, dir := honest(t), scene(t)
	prepared := 0
	for seed := range uint64(*mangled) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			state := truth(t)
			state.furnish(dir)
			for range 1 + rng.IntN(2) {
				t.Log(mangle(rng, state.Image))
			}
			inventory, layout := truth(t), truth(t)
			if state.Validate() == nil && rng.IntN(2) == 0 {
				inventory, layout = state, state
			}
			if isPrepared(t, inventory, layout, state) {
				prepared++
			}
		})
	}
	if prepared < *mangled/10 {
		t.Errorf("only %d were prepared: they do not get far", prepared)
	}
}

// Chance seldom finds one number among a thousand. Here each is -1 in its turn, and then the largest that it can be.
func TestExtremeNumbers(t *testing.T) {
	testenv.Long(t)
	truth, dir := honest(t), scene(t)
	furnished := func() (*forgery, []number) {
		f := truth(t)
		f.furnish(dir)
		return f, numbers(reflect.ValueOf(f.Image), "")
	}
	_, all := furnished()
	tried := 0
	for i := 0; i < 2*len(all); i += *every {
		f, in := furnished()
		n := in[i/2]
		if n.beExtreme(i%2 == 0); f.Validate() == nil {
			tried++
			t.Run(fmt.Sprint(n.path, "=", n.Value), func(t *testing.T) { isPrepared(t, f, f, f) })
		}
	}
	if t.Logf("%d numbers, %d images that are valid", len(all), tried); tried == 0 {
		t.Error("none gets to the agent")
	}
}

// isPrepared fails unless the agent lives and answers.
func isPrepared(t *testing.T, inventory, layout, state *forgery) bool {
	d := newDestination(t)
	hangs := time.AfterFunc(time.Minute, func() { _ = unix.Kill(d.pid, unix.SIGQUIT) }) // and says where
	defer hangs.Stop()
	_, refused := d.tell(limited, inventory, layout, state)
	t.Log(refused)
	return refused == ""
}

// A number is a place in an image.
type number struct {
	reflect.Value
	path string
}

// beExtreme makes it -1 or the largest; one without a sign has all bits then, or the highest alone.
func (n number) beExtreme(low bool) {
	highest := uint64(1) << (n.Type().Bits() - 1)
	switch {
	case n.CanInt() && low:
		n.SetInt(-1)
	case n.CanInt():
		n.SetInt(int64(highest - 1))
	case low:
		n.SetUint(highest | (highest - 1))
	default:
		n.SetUint(highest)
	}
}

// numbers lists those in a value: in each socket and each kind of file, and in the first element of other lists.
func numbers(v reflect.Value, path string) (all []number) {
	switch v.Kind() {
	case reflect.Pointer:
		return numbers(v.Elem(), path)
	case reflect.Struct:
		for i := range v.NumField() {
			all = append(all, numbers(v.Field(i), path+"."+v.Type().Field(i).Name)...)
		}
	case reflect.Slice, reflect.Array:
		kind := func(i int) any { return v.Index(i).FieldByName("Kind").Interface() }
		for i := range v.Len() {
			if i == 0 || path == ".Sockets" || path == ".Files" && kind(i) != kind(i-1) {
				all = append(all, numbers(v.Index(i), fmt.Sprint(path, ".", i))...)
			}
		}
	default:
		if v.CanSet() && (v.CanInt() || v.CanUint()) {
			return []number{{v, path}}
		}
	}
	return all
}

// furnish gives the process one of most things that its user may have.
func (f *forgery) furnish(dir string) {
	pid := f.process.PID
	f.open(f.named(image.FileRegular, dir+"/public", unix.O_RDONLY))
	f.process.Locks = []image.Lock{{Kind: image.LockPOSIX, File: len(f.Files) - 1}}
	f.Pipes = []image.Pipe{{Bytes: image.PageSize, Content: [][]byte{{1}}}, {Bytes: image.PageSize}}
	f.open(image.File{Kind: image.FilePipe})
	fifo := f.named(image.FilePipe, dir+"/fifo", unix.O_RDONLY)
	fifo.Pipe = 1
	f.open(fifo)
	f.open(image.File{Kind: image.FileEvent, Event: &image.Event{Count: 1}, Owner: &image.Owner{Type: 1, ID: pid, UID: his, EUID: his}})
	f.open(image.File{Kind: image.FileEpoll, Epoll: []image.Watch{{FD: 100, File: len(f.Files) - 1, Events: unix.EPOLLIN}}})
	f.open(image.File{Kind: image.FileTimer, Timer: &image.TimerFD{Clock: unix.CLOCK_MONOTONIC, Value: 1e12, Interval: 1e12}})
	f.open(image.File{Kind: image.FileProcess, Of: pid})
	f.open(image.File{Kind: image.FileKernel, Path: "/proc/uptime"})
	f.open(image.File{Kind: image.FileInotify, Inotify: &image.Inotify{Watches: []image.InotifyWatch{{Number: 1, Path: dir, Mask: unix.IN_CREATE}}}})
	f.open(image.File{Kind: image.FileNetlink, Netlink: &image.Netlink{Type: unix.SOCK_RAW}})
	f.object(image.Object{Kind: image.ObjectMemfd, Name: "memory"})
	f.listener("127.0.0.77:5130", his)
	own := netip.MustParseAddrPort("127.0.0.77:5130")
	f.open(image.File{Kind: image.FileUDP, UDP: &udp.Socket{Local: own, UID: his, GID: his, Queue: []udp.Datagram{{From: own, To: own, Data: []byte{1}}}}})
	f.Terminals = []image.Terminal{{UID: his, Number: 50, Settings: image.TerminalSettings{Characters: make([]byte, 19)}, Input: image.TerminalQueue{Taken: []byte("a")}}}
	f.open(image.File{Kind: image.FileTerminal, Master: true})
	f.PosixQueues = []image.PosixQueue{{Name: "pagurus-mangled", Removed: true, UID: his, GID: his, Most: 1, Bytes: 1}}
	f.open(image.File{Kind: image.FileQueue})
	for range 2 {
		f.socket(image.Socket{Type: unix.SOCK_STREAM, PeerPID: pid, PeerUID: his, PeerGID: his, Queue: []image.Message{{Data: []byte{1}, Passed: []image.Index{len(f.Files) - 2}}}})
	}
	f.Sockets[0].Peer, f.Sockets[1].Peer = 1, 0
	f.socket(image.Socket{Type: unix.SOCK_STREAM, Listens: true, PeerUID: his, PeerGID: his, Name: []byte("\x00pagurus-mangled"), Clients: []image.Index{3}})
	f.socket(image.Socket{Type: unix.SOCK_STREAM, Client: &image.Client{PID: pid, UID: his, GID: his}})
	f.process.Ended = []image.Ended{{PID: pid + 1, PGID: pid, SID: pid, UID: his}}
	f.process.Timers = []image.Timer{{Clock: unix.CLOCK_MONOTONIC, Notify: 1}}
}

// mangle changes one part of an image, and says which. Each field of a struct is as likely as each other, however much is in it.
func mangle(rng *rand.Rand, m *image.Image) string {
	parts := []any{&m.Processes, &m.Files, &m.Files, &m.Sockets, &m.Objects, &m.Pipes, &m.Terminals, &m.PosixQueues, m}
	v := reflect.ValueOf(parts[rng.IntN(len(parts))]).Elem()
	for path := v.Type().String(); ; {
		stays := rng.IntN(8) == 0
		switch v.Kind() {
		case reflect.Struct:
			i := rng.IntN(v.NumField())
			if path += "." + v.Type().Field(i).Name; !v.Field(i).CanSet() {
				return mangle(rng, m)
			}
			v = v.Field(i)
			continue
		case reflect.Pointer:
			if v.IsNil() {
				v.Set(reflect.New(v.Type().Elem()))
			} else if stays {
				v.SetZero()
			} else {
				v = v.Elem()
				continue
			}
		case reflect.Slice, reflect.Array:
			switch n := v.Len(); {
			case v.Kind() == reflect.Array || n > 0 && !stays:
				i := rng.IntN(n)
				v, path = v.Index(i), fmt.Sprint(path, ".", i)
				continue
			case n == 0:
				v.Set(reflect.MakeSlice(v.Type(), 1, 1))
			case rng.IntN(2) == 0:
				v.SetLen(n - 1)
			default:
				v.Set(reflect.Append(v, v.Index(rng.IntN(n))))
			}
		case reflect.Bool:
			v.SetBool(!v.Bool())
		case reflect.String:
			v.SetString([]string{"", "/", string(m.Files[rng.IntN(len(m.Files))].Kind), m.Files[rng.IntN(len(m.Files))].Path}[rng.IntN(4)])
		default:
			n := []int64{0, 1, -1, 2, 3, 64, 1 << 12, 1 << 31, 1 << 62}[rng.IntN(9)]
			if v.CanInt() {
				v.SetInt(v.Int()*rng.Int64N(2) + n)
			} else if v.CanUint() {
				v.SetUint(v.Uint()*rng.Uint64N(2) + uint64(n))
			}
		}
		return fmt.Sprintf("%s is %.100s", path, fmt.Sprint(v))
	}
}
