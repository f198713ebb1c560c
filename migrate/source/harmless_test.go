package source

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// SIGIO keeps its default action in these programs, so a lease break kills them.
const (
	createFile = `p = os.environ["DIR"] + "/f"; f = open(p, "w+"); f.write("x" * 4096); f.flush(); `
	takeLease  = `fcntl.fcntl(f, fcntl.F_SETLEASE, fcntl.F_WRLCK); `
)

func TestInspectionIsHarmless(t *testing.T) {
	const leased = "holds a write lease"
	for name, tt := range map[string]struct{ program, blocker string }{
		"lease on a written file": {createFile + takeLease, ""},
		"lease on a mapped file":  {createFile + takeLease + `m = mmap.mmap(f.fileno(), 0, mmap.MAP_PRIVATE)`, leased},
		"lease on a deleted file": {createFile + takeLease + `os.unlink(p)`, leased},
		"lease and O_PATH":        {createFile + takeLease + `os.open(p, os.O_PATH)`, ""},
		"lease in flight":         {createFile + takeLease + `a, b = socket.socketpair(); socket.send_fds(a, [b"x"], [f.fileno()]); os.open(p, os.O_PATH); f.close()`, leased},
		"lease released":          {createFile + takeLease + `fcntl.fcntl(f, fcntl.F_SETLEASE, fcntl.F_UNLCK)`, ""},
		"access time":             {createFile + `f = open(p); os.utime(p, (1, 2)); ` + atEnd(`os.stat(p).st_atime == 1 or exit(1)`), ""},
		"fanotify permission events": {
			createFile + `must(libc.fanotify_mark(must(libc.fanotify_init(4, 0)), 1, ctypes.c_uint64(0x10000), -100, p.encode()))`, "access decisions",
		},
	} {
		t.Run(name, func(t *testing.T) {
			host, holder := newHost(t), startHolder(t, tt.program, nil)
			in, err := host.Inspect(t.Context(), inspection(holder.Process.Pid))
			if err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(fmt.Sprint(in.Blockers), tt.blocker) || tt.blocker == "" && len(in.Blockers) > 0 {
				t.Errorf("blockers = %v, want %q", in.Blockers, tt.blocker)
			}
			checkUnharmed(t, holder)
		})
	}
}

func TestInspectionSparesOtherLeaseHolders(t *testing.T) {
	host, dir := newHost(t), t.TempDir()
	bystander := startHolder(t, fmt.Sprintf(`f = open(%q, "w"); `, filepath.Join(dir, "f"))+takeLease, nil)
	config := inspection(startHolder(t, "", nil).Process.Pid)
	config.Options.CarryFiles, config.Options.CarryDirectories = migrate.CarryMissing, []string{dir}
	if _, err := host.Inspect(t.Context(), config); err != nil {
		t.Fatal(err)
	}
	_, err := fsmeta.OpenRegular(unix.AT_FDCWD, filepath.Join(dir, "f")) // as when directories are compared or copied
	if want := fmt.Sprintf("process %d holds a write lease on %s/f", bystander.Process.Pid, dir); !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("error = %v, want %q", err, want)
	}
	checkUnharmed(t, bystander)
}

// checkUnharmed asks a holder to exit and expects its normal status.
func checkUnharmed(t *testing.T, holder *exec.Cmd) {
	t.Helper()
	if err := holder.Process.Signal(unix.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	if err := holder.Wait(); holder.ProcessState.ExitCode() != 42 {
		t.Errorf("the process ended with %v", err)
	}
}
