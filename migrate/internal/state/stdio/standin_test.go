package stdio

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// leavingLife is of relays all that a process without a life needs that leaves.
type leavingLife struct{ kind.Relays }

func (leavingLife) SuspendLife(string, int) (*image.Relay, error) { return nil, nil }

func (leavingLife) LifeOf(int) *image.Relay { return nil }

func (leavingLife) LeaveLife(string, int) (*image.Relay, error) { return &image.Relay{}, nil }

// TestFilteredStandIn handles an empty process cannot stand in for one whose system calls are filtered. It would be killed, and then
// so would be the one that has moved.
func TestFilteredStandIn(t *testing.T) {
	for name, tt := range map[string]struct {
		first image.Thread
		stays bool
	}{
		"free":         {image.Thread{}, true},
		"filter":       {image.Thread{Filters: []image.Filter{{}}}, false},
		"strict":       {image.Thread{SeccompStrict: true}, false},
		"own dispatch": {image.Thread{Dispatch: image.UserDispatch{Mode: 1}}, false},
	} {
		for _, inspect := range []bool{true, false} {
			d := &kind.TreeDump{Findings: &kind.Findings{}, Inspect: inspect}
			dumpedPipes(d).leaves = true
			d.SetStreams(kind.Streams{Stdio: migrate.StdioRelay, Relays: leavingLife{}})
			d.Image = &image.Image{Processes: []image.Process{{PID: 812, Threads: []image.Thread{tt.first}}}}
			if err := settleStandIn(d); err != nil {
				t.Fatal(err)
			}
			if stays := tt.stays && !inspect; StandsIn(d) != stays || (d.Image.Life != nil) != stays || (len(d.Warnings) == 0) != tt.stays {
				t.Errorf("%s: stands in %v, %v, warnings %v", name, StandsIn(d), d.Image.Life, d.Warnings)
			}
		}
	}
}

// TestLogOfOthers handles the log of a process is for who has begun it, whatever somebody else calls a process of his.
func TestLogOfOthers(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	path := filepath.Join(kind.LogDirectory, fmt.Sprintf("test-%d.log", os.Getpid()))
	t.Cleanup(func() {
		_ = os.Remove(path)
		for dir := kind.LogDirectory; dir != "/var/log"; dir = filepath.Dir(dir) {
			_ = os.Remove(dir) // others may have logs there
		}
	})
	openAs := func(user uint32) error {
		r := &kind.TreeRestore{Image: &image.Image{Processes: []image.Process{{Threads: []image.Thread{{Credentials: image.Credentials{UIDs: [4]uint32{user, user, user, user}}}}}}}}
		fd, err := LogFile.Open(r, &image.File{Path: path, Flags: unix.O_WRONLY | unix.O_APPEND})
		if err == nil {
			err = unix.Close(fd)
		}
		return err
	}
	if err := errors.Join(openAs(1000), openAs(1000)); err != nil {
		t.Error(err)
	}
	if err := openAs(1001); err == nil || !strings.Contains(err.Error(), "belongs to user 1000") {
		t.Errorf("somebody else gets it: %v", err)
	}
	if st, err := os.Stat(path); err != nil || st.Sys().(*syscall.Stat_t).Uid != 1000 {
		t.Errorf("%v, %v", st, err)
	}
}
