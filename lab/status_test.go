package lab

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// fakeDaemons makes a directory with stand-ins for the daemons.
func fakeDaemons(t *testing.T) string {
	t.Helper()
	needRoot(t)
	bin := t.TempDir()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{agentProgram, coordinatorProgram} {
		if err := os.Symlink(self, filepath.Join(bin, name)); err != nil {
			t.Fatal(err)
		}
	}
	return bin
}

func TestDaemonsFindEachOther(t *testing.T) {
	l := up(t, Options{Bin: fakeDaemons(t), Hosts: 2})
	want := Status{ID: l.ID(), Leader: "host-a", Hosts: []HostStatus{
		{Name: "host-a", Address: "10.77.0.1", Agent: "alive"},
		{Name: "host-b", Address: "10.77.0.2", Agent: "alive"},
	}}
	if diff := cmp.Diff(want, l.Status(t.Context())); diff != "" {
		t.Error(diff)
	}
	// An agent's socket is answered on its host, for programs there.
	for _, name := range []string{"host-a", "host-b"} {
		run(t, host(t, l, name), "test", "-S", AgentSocket)
	}
	if err := host(t, l, "host-a").Daemon("agent").Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := l.Status(t.Context()).Leader; got != "host-a" {
		t.Errorf("with one agent of two gone, the leader is %q", got)
	}
}

func TestUpSaysWhoIsMissing(t *testing.T) {
	bin := fakeDaemons(t)
	if err := os.WriteFile(filepath.Join(bin, "refuse-host-b"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	const id = "one-missing"
	// On a slow machine the timeout can expire before the healthy daemons are up.
	var err error
	for timeout := 2 * time.Second; timeout < testenv.Timeout; timeout *= 2 {
		var l *Lab
		l, err = Up(t.Context(), Options{Name: id, Bin: bin, Hosts: 2, Timeout: timeout})
		if err == nil {
			t.Fatal("a lab came up without one of its agents", l.Down(t.Context()))
		}
		if strings.Contains(err.Error(), "this agent never joins") && !strings.Contains(err.Error(), "agent on host-a") {
			break
		}
	}
	for _, want := range []string{"agent on host-b has not joined", "this agent never joins"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("the error lacks %q: %v", want, err)
		}
	}
	if strings.Contains(err.Error(), "agent on host-a") {
		t.Errorf("the wrong one is blamed: %v", err)
	}
	if left := tracesOf(t, id, nil); left.Directory || left.Groups || left.Processes != nil {
		t.Errorf("left behind: %+v", left)
	}
}

func TestStatusWithoutDaemons(t *testing.T) {
	l := bare(t, 1)
	want := Status{ID: l.ID(), Hosts: []HostStatus{{Name: "host-a", Address: "10.77.0.1", Agent: unknown}}}
	if diff := cmp.Diff(want, l.Status(t.Context())); diff != "" {
		t.Error(diff)
	}
}

func TestUpWithoutPrograms(t *testing.T) {
	needRoot(t)
	if _, err := Up(t.Context(), Options{Bin: t.TempDir()}); err == nil || !strings.Contains(err.Error(), "make build") {
		t.Errorf("Up without daemons to start: %v", err)
	}
}
