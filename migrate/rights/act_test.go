package rights

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
)

// stranger has no account, and no group has his number.
const stranger = 54321

func newLimit(t *testing.T) *Limit {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	l, err := New(t.Context(), migrate.Options{Users: []uint32{stranger}}, 0)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestGroups(t *testing.T) {
	const daemon, man, sudoers = 1, 6, 27 // of each Debian; the last is a group alone
	for uid, want := range map[uint32][]uint32{daemon: {daemon}, man: {12}, stranger: {stranger}, sudoers: {nogroup}} {
		if got, err := groupsOf(t.Context(), uid); err != nil || !slices.Equal(got, want) {
			t.Errorf("user %d is in %v, %v", uid, got, err)
		}
	}
}

// The thread can do what the user can, the user nothing to the thread, and the others stay root's.
func TestDo(t *testing.T) {
	l := newLimit(t)
	kill := make(chan int)
	killed := make(chan error)
	go func() {
		cmd := exec.Command("sh", "-c", fmt.Sprint("kill -0 ", <-kill))
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: stranger, Gid: stranger}}
		killed <- cmd.Run()
	}()
	err := l.Do(func() error {
		kill <- unix.Gettid()
		if _, refused := errors.AsType[*exec.ExitError](<-killed); !refused {
			t.Error("the user may send it signals")
		}
		_, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0)
		return err
	})
	if !errors.Is(err, unix.EPERM) || unix.Geteuid() != 0 {
		t.Errorf("a packet socket: %v; we are user %d", err, unix.Geteuid())
	}
}

// A user's link leads neither to what the agent has open, as the memory of other migrations, nor to what /proc says of it.
func TestFindNothingOfOurs(t *testing.T) {
	l := newLimit(t)
	memory, err := unix.MemfdCreate("another's", unix.MFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(memory)
	dir := t.TempDir()
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(dir), 0o755)); err != nil {
		t.Fatal(err)
	}
	for to, want := range map[string]error{
		fmt.Sprint("/proc/self/fd/", memory): ErrNotHis, "/proc/self/maps": ErrNotHis, "/proc/thread-self/stat": ErrNotHis, "/etc/shadow": ErrNotHis,
		"/proc/uptime": nil, fmt.Sprint("/proc/", os.Getppid(), "/stat"): nil, "/etc/passwd": nil,
	} {
		link := filepath.Join(dir, "link")
		if err := os.Symlink(to, link); err != nil {
			t.Fatal(err)
		}
		fd, err := l.Find("/", link, 0, unix.O_RDONLY)
		if !errors.Is(err, want) {
			t.Errorf("%s: %v", to, err)
		}
		if err == nil {
			unix.Close(fd)
		}
		os.Remove(link)
	}
}
