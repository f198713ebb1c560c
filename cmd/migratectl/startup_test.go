package main

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/cmd/internal/localagent"
)

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestAwaitAgent(t *testing.T) {
	t.Setenv("MIGRATE_SERVER", "")
	t.Setenv("MIGRATE_LAB", "")
	socket := filepath.Join(t.TempDir(), "agent.sock")
	agent, err := localagent.Publish(socket, "host-a")
	if err != nil {
		t.Fatal(err)
	}
	defer agent.Close()
	if err := agent.Set(localagent.Starting, "probing the kernel"); err != nil {
		t.Fatal(err)
	}
	const want = "this host's agent is starting (probing the kernel)"

	_, err = new(settings).awaitAgent(t.Context(), socket)
	if _, starting := errors.AsType[*startingError](err); !starting || !strings.Contains(err.Error(), want) {
		t.Errorf("without patience: got %v, want %q", err, want)
	}

	var notice string
	s := &settings{running: invocation{cmd: &cobra.Command{}}}
	s.running.cmd.SetErr(writerFunc(func(p []byte) (int, error) {
		notice += string(p)
		return len(p), agent.Set(localagent.Ready, "")
	}))
	status, err := s.awaitAgent(t.Context(), socket)
	if err != nil || status != (localagent.Status{State: localagent.Ready, Host: "host-a"}) || !strings.Contains(notice, want) {
		t.Errorf("got %+v, %v and the notice %q", status, err, notice)
	}
}
