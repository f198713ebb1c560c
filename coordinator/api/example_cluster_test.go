package api_test

import (
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/clustertest"
)

// startCluster starts a coordinator and simulated agents for host-a and host-b,
// with the given processes on host. It returns the coordinator's Unix socket.
func startCluster(host string, pids ...int) (socket string, stop func()) {
	t := new(exampleTB)
	cluster := clustertest.Start(t, 1)
	for _, pid := range pids {
		cluster.World.AddProcess(host, pid)
	}
	return cluster.Config(cluster.Leader()).HTTPSocket, t.runCleanups
}

// exampleTB implements the part of testing.TB that clustertest uses, because
// an example has no testing.T. A failure panics.
type exampleTB struct {
	testing.TB

	mu       sync.Mutex
	cleanups []func()
}

func (*exampleTB) Helper()                           {}
func (*exampleTB) Fatal(args ...any)                 { panic(fmt.Sprint(args...)) }
func (*exampleTB) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }
func (*exampleTB) Errorf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

func (t *exampleTB) TempDir() string {
	dir, err := os.MkdirTemp("", "pagurus-example-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
	})
	return dir
}

func (t *exampleTB) Cleanup(f func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cleanups = append(t.cleanups, f)
}

func (t *exampleTB) runCleanups() {
	t.mu.Lock()
	cleanups := t.cleanups
	t.mu.Unlock()
	for _, f := range slices.Backward(cleanups) {
		f()
	}
}
