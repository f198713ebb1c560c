package main

import (
	"errors"
	"log/slog"

	"github.com/pagurus-project/pagurus/cmd/internal/localagent"
	"github.com/pagurus-project/pagurus/cmd/internal/systemd"
	"github.com/pagurus-project/pagurus/coordinator/logline"
)

// A readiness reports the progress of the start to systemd and to migratectl. Its failures are only logged:
// a frozen process may be waiting for this agent.
type readiness struct {
	notifier  systemd.Notifier
	publisher *localagent.Publisher
	logger    *slog.Logger
}

func newReadiness(notifier systemd.Notifier, s settings, logger *slog.Logger) *readiness {
	r := &readiness{notifier: notifier, logger: logger}
	if len(s.Sockets) > 0 {
		var err error
		r.publisher, err = localagent.Publish(s.Sockets[0], s.Host)
		r.log(err)
	}
	return r
}

func (r *readiness) starting(step string) {
	r.log(errors.Join(r.publisher.Set(localagent.Starting, step), r.notifier.Notify("STATUS=Starting: "+step)))
}

// ready does not depend on a coordinator, so that the boot does not either.
func (r *readiness) ready() {
	r.log(errors.Join(r.publisher.Set(localagent.Ready, ""), r.notifier.Notify("READY=1", "STATUS=Ready")))
}

// withdraw may be repeated.
func (r *readiness) withdraw() {
	r.log(r.publisher.Close())
	r.publisher = nil
}

func (r *readiness) log(err error) {
	if err != nil {
		r.logger.Warn("failed to report the agent's status", logline.KeyError, err)
	}
}
