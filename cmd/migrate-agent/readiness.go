package main

import (
	"log/slog"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cmd/internal/localagent"
	"github.com/pagurus-project/pagurus/internal/systemd"
)

// A readiness reports the progress of the start to systemd and to migratectl. Its failures are only logged:
// a frozen process may be waiting for this agent.
type readiness struct {
	notifier   systemd.Notifier
	publishers []*localagent.Publisher // one for each socket
	logger     *slog.Logger
}

func newReadiness(notifier systemd.Notifier, s settings, logger *slog.Logger) *readiness {
	r := &readiness{notifier: notifier, logger: logger}
	for _, socket := range s.Sockets {
		p, err := localagent.Publish(socket, s.Host)
		if r.log(err); err == nil {
			r.publishers = append(r.publishers, p)
		}
	}
	return r
}

func (r *readiness) starting(step string) {
	r.report(localagent.Starting, step, "STATUS=Starting: "+step)
}

// ready does not depend on a coordinator, so that the boot does not either.
func (r *readiness) ready() { r.report(localagent.Ready, "", "READY=1", "STATUS=Ready") }

func (r *readiness) report(state localagent.State, detail string, notification ...string) {
	for _, p := range r.publishers {
		r.log(p.Set(state, detail))
	}
	r.log(r.notifier.Notify(notification...))
}

// withdraw may be repeated.
func (r *readiness) withdraw() {
	for _, p := range r.publishers {
		r.log(p.Close())
	}
	r.publishers = nil
}

func (r *readiness) log(err error) {
	if err != nil {
		r.logger.Warn("failed to report the agent's status", logline.KeyError, err)
	}
}
