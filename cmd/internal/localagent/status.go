package localagent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/systemd"
)

// A State is how far the agent has come.
type State string

// The states.
const (
	Stopped  State = "stopped"
	Starting State = "starting"
	Ready    State = "ready" // it serves its socket, with or without a coordinator
)

// Status describes the agent of this host.
type Status struct {
	State  State  `json:"state"`
	Detail string `json:"detail,omitempty"`
	Host   string `json:"host,omitempty"` // empty unless the agent has published it
}

func (s Status) String() string {
	text := "this host's agent is " + string(s.State)
	if s.Detail != "" {
		text += " (" + s.Detail + ")"
	}
	return text
}

func statusFile(socket string) string { return socket + ".status" }

// A Publisher holds the lock on the status file.
type Publisher struct {
	file *os.File
	host string
}

// recordBytes is the fixed size of the file, so that one write replaces its content.
const recordBytes = 512

// Publish reports the agent at a socket as starting. It fails if another agent has published there.
func Publish(socket, host string) (*Publisher, error) {
	if err := os.MkdirAll(filepath.Dir(socket), 0o755); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(statusFile(socket), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	// Unlike flock(2), this lock can be tested without taking it.
	if err := unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		return nil, errors.Join(fmt.Errorf("locking %s: %w", file.Name(), err), file.Close())
	}
	p := &Publisher{file, host}
	if err := p.Set(Starting, ""); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return p, nil
}

// Set changes the status.
func (p *Publisher) Set(state State, detail string) error {
	record, err := json.Marshal(Status{state, detail, p.host})
	if err == nil {
		_, err = p.file.WriteAt(fmt.Appendf(nil, "%-*s\n", recordBytes-1, record), 0)
	}
	return err
}

// Close withdraws the status.
func (p *Publisher) Close() error {
	return errors.Join(p.file.Truncate(0), p.file.Close())
}

// Query returns the status of the agent that serves, or will serve, a socket.
func Query(ctx context.Context, socket string) (Status, error) {
	if s, err := published(socket); err != nil || s.State != Stopped {
		return s, err
	}
	if conn, err := net.Dial("unix", socket); err == nil { // an older agent publishes nothing
		return Status{State: Ready}, conn.Close()
	}
	if !systemd.Booted() {
		return Status{State: Stopped}, nil
	}
	unit, err := systemd.Show(ctx, "migrate-agent.service", "ActiveState", "SubState", "Job")
	if err != nil {
		return Status{}, err
	}
	if s, err := published(socket); err != nil || s.State != Stopped { // the query may have taken seconds
		return s, err
	}
	return statusOfUnit(unit), nil
}

func statusOfUnit(unit map[string]string) Status {
	switch state := unit["ActiveState"]; {
	case unit["SubState"] == "auto-restart":
		return Status{State: Starting, Detail: `it exited and is being restarted; see "journalctl -u migrate-agent"`}
	case state == "activating":
		return Status{State: Starting, Detail: "systemd has launched it"}
	case unit["Job"] != "" && state != "active":
		return Status{State: Starting, Detail: "its systemd job is pending"}
	case state == "failed":
		return Status{State: Stopped, Detail: `it failed; see "journalctl -u migrate-agent"`}
	}
	return Status{State: Stopped}
}

func published(socket string) (Status, error) {
	file, err := os.Open(statusFile(socket))
	if errors.Is(err, fs.ErrNotExist) {
		return Status{State: Stopped}, nil
	} else if err != nil {
		return Status{}, err
	}
	defer file.Close()
	lock := unix.Flock_t{Type: unix.F_RDLCK}
	if err := unix.FcntlFlock(file.Fd(), unix.F_OFD_GETLK, &lock); err != nil {
		return Status{}, fmt.Errorf("testing the lock on %s: %w", file.Name(), err)
	}
	if lock.Type == unix.F_UNLCK {
		return Status{State: Stopped}, nil
	}
	record, err := io.ReadAll(io.LimitReader(file, recordBytes))
	if err != nil {
		return Status{}, err
	}
	var s Status
	if json.Unmarshal(record, &s) != nil { // the agent is writing it
		return Status{State: Starting}, nil //nolint:nilerr // the next query reads it
	}
	return s, nil
}
