package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/cmd/internal/localagent"
)

// How long a command on a cluster host waits unless --patience is given. Both allow for a slow host that has just booted.
const (
	startPatience = 3 * time.Minute // for an agent that is starting
	localPatience = time.Minute     // for a coordinator, a leader and the hosts to find each other
)

// A startingError reports an agent that has not finished starting.
type startingError struct{ status localagent.Status }

func (e *startingError) Error() string {
	return e.status.String() + "; try again later, or raise --patience"
}

// timeoutOr returns --patience if it was given, and otherwise d.
func (s *settings) timeoutOr(d time.Duration) time.Duration {
	if s.running.cmd == nil || s.running.cmd.Flags().Changed("patience") || s.brief {
		return s.patience
	}
	return d
}

// progress returns the writer for notices about waiting.
func (s *settings) progress() io.Writer {
	if s.running.cmd == nil {
		return io.Discard
	}
	return s.running.cmd.ErrOrStderr()
}

// awaitAgent waits while this host's agent is starting, if the command is to use that agent.
func (s *settings) awaitAgent(ctx context.Context, socket string) (localagent.Status, error) {
	if s.server+s.lab+os.Getenv("MIGRATE_SERVER")+os.Getenv("MIGRATE_LAB") != "" {
		return localagent.Status{}, nil
	}
	deadline := time.Now().Add(s.timeoutOr(startPatience))
	for first := true; ; first = false {
		status, err := localagent.Query(ctx, socket)
		switch {
		case err != nil: // a lab may still answer
			return localagent.Status{Detail: "cannot tell whether one is starting: " + err.Error()}, nil
		case status.State != localagent.Starting:
			return status, nil
		case time.Now().After(deadline):
			return status, &startingError{status}
		case first:
			fmt.Fprintf(s.progress(), "Waiting: %v.\n", status)
		}
		select {
		case <-ctx.Done():
			return status, ctx.Err()
		case <-time.After(250 * time.Millisecond):
		}
	}
}

// noticeOfRetry returns an api.Config.Retrying that explains a noticeable wait, once.
func (s *settings) noticeOfRetry() func(time.Duration, error) {
	var once sync.Once
	return func(waited time.Duration, err error) {
		if waited >= 3*time.Second {
			once.Do(func() { fmt.Fprintf(s.progress(), "Waiting for a coordinator: %v.\n", err) })
		}
	}
}
