package target_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// A removed directory and a removed message queue have names while they are made. The plan has them then, and an agent that
// finds it removes them.
func TestFleetingNames(t *testing.T) {
	const program = `import ctypes, os, sys, time
libc = ctypes.CDLL(None)
assert libc.mq_open(b"/fleeting", os.O_RDWR | os.O_CREAT, 0o600, None) > 0 and libc.mq_unlink(b"/fleeting") == 0
os.mkdir(sys.argv[1]), os.chdir(sys.argv[1]), os.rmdir(sys.argv[1])
print("ready", flush=True)
time.sleep(1000)`
	host, dir, log := newSource(t), t.TempDir(), filepath.Join(t.TempDir(), "log")
	pid := startProgram(t, log, needPython(t), "-c", program, filepath.Join(dir, "gone"))
	awaitText(t, log, "ready\n")
	watch, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(watch)
	if _, err := unix.InotifyAddWatch(watch, dir, unix.IN_CREATE); err != nil {
		t.Fatal(err)
	}

	d, options := startDestination(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWIPC), migrate.Options{Rehearse: true}.WithDefaults()
	d.reserve(inventoryOf(t, host, pid, options), options)
	d.take(host, pid, options, func() {})

	event := make([]byte, 4096)
	n, err := unix.Read(watch, event)
	if err != nil {
		t.Fatal(err)
	}
	name, _, _ := strings.Cut(string(event[unix.SizeofInotifyEvent:n]), "\x00")
	if err := os.Mkdir(filepath.Join(dir, name), os.ModeSticky); err != nil { // the placeholder, as if it had died then
		t.Fatal(err)
	}
	plans := d.do(order{Do: "plans"}).Plans
	filling := slices.IndexFunc(plans, func(p target.Plan) bool { return !p.FleetingQueue.Empty() })
	if filling < 0 || plans[filling].FleetingQueue.Posix[0].Name != "fleeting" || !plans[filling+1].FleetingQueue.Empty() {
		t.Fatalf("the queue is not in just one of the plans %+v", plans)
	}
	a := d.do(order{Do: "recover from", Plan: plans[filling]})
	if left, err := os.ReadDir(dir); a.Error != "" || err != nil || len(left) > 0 {
		t.Errorf("%v are left: %v, %s", left, err, a.Error)
	}
}
