package kstate

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// talker has semaphores and queues, and children that wait at them, until its input ends.
const talker = `
import ctypes, json, os, struct, sys, time
libc = ctypes.CDLL(None, use_errno=True)
def must(result):
    assert result != -1, os.strerror(ctypes.get_errno())
    return result
def child(wait):
    pid = os.fork()
    if pid == 0:
        sys.stdin.close()
        libc.prctl(1, 9) # its parent's end is its own
        wait()
        os._exit(0)
    return pid
def asleep(pid, function):
    while True:
        with open("/proc/%d/wchan" % pid) as f:
            if function in f.read(): return
        time.sleep(0.001)
others = [must(libc.semget(0, 1, 0o600)) for n in range(70)]
set = must(libc.semget(0, 300, 0o600))
must(libc.semop(set, struct.pack("3h3h", 1, 5, 0x1000, 299, 3, 0), 2))
one, both = child(lambda: libc.semop(set, struct.pack("3h", 2, -1, 0), 1)), child(lambda: libc.semop(set, struct.pack("3h3h", 3, -1, 0, 4, 0, 0), 2))
gone = child(lambda: libc.semop(set, struct.pack("3h", 7, 1, 0), 1)); os.waitpid(gone, 0)
queue = must(libc.msgget(0, 0o600))
must(libc.msgsnd(queue, struct.pack("q3s", 7, b"abc"), 3, 0))
receiver = child(lambda: libc.msgrcv(queue, ctypes.create_string_buffer(100), 50, 8, 0))
for pid in (one, both): asleep(pid, "sem")
asleep(receiver, "msg")
posix = must(libc.mq_open(b"/talker", 0o102, 0o600, struct.pack("8q", 0, 9, 8192, 0, 0, 0, 0, 0)))
empty = must(libc.mq_open(b"/empty", 0o102, 0o600, None)); must(libc.mq_unlink(b"/empty"))
for priority, size in ((1, 8192), (5, 4048), (0, 0), (5, 4049), (32767, 1), (1, 3)):
    must(libc.mq_send(posix, bytes([priority & 255]) * size, size, priority))
must(libc.mq_notify(empty, struct.pack("qii48x", 4711, 12, 0)))
json.dump({"set": set, "queue": queue, "posix": posix, "empty": empty, "others": others, "pids": [one, both, receiver]}, sys.stdout)
print(flush=True)
sys.stdin.read()
`

// Who uses semaphores and queues, and what is in POSIX queues, is known from the kernel's memory.
func TestIPC(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	runtime.LockOSThread() // which ends with the test
	if err := unix.Unshare(unix.CLONE_NEWIPC); err != nil {
		t.Fatal(err)
	}
	r, err := NewIPCReader()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	testenv.Tool(t, "python3")
	c := exec.Command("python3", "-c", talker)
	c.Stderr = os.Stderr
	in, err := c.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		in.Close()
		if err := c.Wait(); err != nil {
			t.Error(err)
		}
	}()
	var told struct {
		Set, Queue, Posix, Empty int
		Others, PIDs             []int
	}
	if err := json.NewDecoder(bufio.NewReader(out)).Decode(&told); err != nil {
		t.Fatal(err)
	}
	pid := c.Process.Pid
	owner, sets, err := r.Undoes(procfs.Process{PID: pid})
	if err != nil || !slices.Equal(sets, []int{told.Set}) {
		t.Fatalf("its end changes the semaphores %v, %v", sets, err)
	}
	want := &SemaphoreUse{Last: make([]int, 300), Undo: []Undo{{owner, make([]int16, 300)}}, Waits: []int{told.PIDs[0], told.PIDs[1]}}
	want.Last[1], want.Last[299], want.Undo[0].Adjust[1] = pid, pid, -5
	use, err := r.Semaphores(told.Set)
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(use.Waits)
	if !reflect.DeepEqual(use, want) {
		t.Errorf("semaphores: %+v instead of %+v", use, want)
	}
	for _, id := range told.Others {
		if use, err := r.Semaphores(id); err != nil || !reflect.DeepEqual(use, &SemaphoreUse{Last: []int{0}}) {
			t.Errorf("semaphores %d, which nobody uses: %+v, %v", id, use, err)
		}
	}
	if use, err := r.Queue(told.Queue); err != nil || !reflect.DeepEqual(use, &QueueUse{Sender: pid, Waits: told.PIDs[2:]}) {
		t.Errorf("queue: %+v, %v", use, err)
	}
	if _, err := r.Semaphores(told.Set + 1); err == nil {
		t.Error("a set that is not there is read")
	}

	open := func(fd int) int {
		fd, err := unix.Open(fmt.Sprintf("/proc/%d/fd/%d", pid, fd), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		return fd
	}
	posix, empty := open(told.Posix), open(told.Empty)
	defer unix.Close(posix)
	defer unix.Close(empty)
	var all []image.QueuedMessage
	for _, m := range []struct{ priority, size int }{{32767, 1}, {5, 4048}, {5, 4049}, {1, 8192}, {1, 3}, {0, 0}} {
		all = append(all, image.QueuedMessage{Type: int64(m.priority), Text: bytes.Repeat([]byte{byte(m.priority)}, m.size)})
	}
	messages, err := r.PosixMessages(posix)
	if err != nil || !slices.EqualFunc(messages, all, func(a, b image.QueuedMessage) bool { return a.Type == b.Type && bytes.Equal(a.Text, b.Text) }) {
		t.Errorf("%d messages: %v", len(messages), err)
	}
	if messages, err := r.PosixMessages(empty); err != nil || len(messages) > 0 {
		t.Errorf("%d messages in an empty queue, %v", len(messages), err)
	}
	if n, err := r.Notification(posix); err != nil || n != nil {
		t.Errorf("a notification of %+v, %v", n, err)
	}
	if n, err := r.Notification(empty); err != nil || !reflect.DeepEqual(n, &image.Notification{PID: pid, Signal: 12, Value: 4711}) {
		t.Errorf("a notification of %+v, %v", n, err)
	}
	for name, fd := range map[string]int{"one with a name": posix, "one without": empty} {
		if n, err := r.Opened(fd); err != nil || n != 2 {
			t.Errorf("%s is open %d times, %v", name, n, err)
		}
	}
}
