package lifecycle

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/unixsock"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// What an agent had changed of a socket for an instant when it died is put right by the next one.
func TestMend(t *testing.T) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	owner := image.Owner{Type: 1, ID: os.Getpid()} // F_OWNER_PID
	a, err := ArrivalOf(&image.Image{
		Processes: []image.Process{{PID: os.Getpid(), Descriptors: []image.Descriptor{{FD: fd}}}},
		Files:     []image.File{{Kind: image.FileTCP, TCP: &tcprepair.Socket{Ended: true}, Owner: &owner}},
	}, "", &netsock.EarlyConnections{}, nil, nil)
	path := filepath.Join(t.TempDir(), "arrival")
	if err = errors.Join(err, a.Save(path)); err == nil {
		a, err = LoadArrival(path)
	}
	if err = errors.Join(append(a.Mend(), err)...); err != nil {
		t.Fatal(err)
	}
	flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if now, err := file.FileOwner(fd); err != nil || now.ID != owner.ID || flags&unix.O_NONBLOCK != 0 {
		t.Errorf("it has the owner %+v and the flags %o, %v", now, flags, err)
	}
}

// Nobody knows how many datagrams it had delivered by then.
func TestMendTellsOfDatagrams(t *testing.T) {
	a := Arrival{Datagrams: make([]udp.Datagram, 2), Anywhere: make([]udp.Datagram, 1)}
	if lost := a.Mend(); len(lost) != 1 || !strings.HasPrefix(lost[0].Error(), "3 unread datagrams") {
		t.Errorf("it tells %v", lost)
	}
}

// Watches that are made at COMMIT hear nothing of what was kept of a socket that was replaced.
func TestSettleUnheard(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	staged, err := unixsock.Plan([]byte("s"), dir)
	fd, err1 := afunix.NewSocket(unix.SOCK_STREAM)
	watcher, err2 := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	if err := errors.Join(err, err1, err2); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	defer unix.Close(watcher)
	errs := []error{unix.Mknod(dir+"/s", unix.S_IFSOCK, 0), staged.Bind(fd, unixsock.Access{})}
	a := Arrival{Names: []afunix.Name{{Staged: staged}}, Watches: []anon.Watching{{Place: kind.Place{PID: os.Getpid(), FD: watcher}}}}
	nothing := func() []error { return nil }
	BeforeThaw(&a, Commit{Prestaged: &kind.Prestaged{}, FillQueues: nothing, PublishFiles: nothing}, func(lost []error) { errs = append(errs, lost...) })
	_, err = unix.InotifyAddWatch(watcher, dir, unix.IN_ALL_EVENTS)
	if err := errors.Join(err, errors.Join(errs...), errors.Join(a.Settle()...)); err != nil {
		t.Fatal(err)
	}
	if n, err := unix.Read(watcher, make([]byte, 4096)); !errors.Is(err, unix.EAGAIN) {
		t.Errorf("there are %d bytes of events, %v", n, err)
	}
}
