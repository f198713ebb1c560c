package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// registerTalk lets clients talk to agents about checkpoints. No log is needed for that, so that any server
// passes it on.
func (s *Server) registerTalk(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "talk", Method: http.MethodPost, Path: "/v1/talk", Summary: "Checkpoint or restore a process",
		Description:   "Upgrades the connection to the protocol " + api.TalkProtocol + ", which transfers the checkpoint between the client and the host's agent.",
		DefaultStatus: http.StatusSwitchingProtocols,
		Responses:     map[string]*huma.Response{"101": {Description: "Switched to the " + api.TalkProtocol + " protocol"}},
	}, func(ctx context.Context, in *struct {
		Host    string `query:"host" maxLength:"63" example:"host-a" doc:"Host to checkpoint or restore on; optional for requests through an agent socket"`
		Upgrade string `header:"Upgrade" example:"pagurus-checkpoint" doc:"Protocol to switch to"`
	},
	) (*huma.StreamResponse, error) {
		if in.Upgrade != api.TalkProtocol {
			return nil, newProblem(http.StatusUpgradeRequired, api.CodeInvalid, "this endpoint requires the header Upgrade: "+api.TalkProtocol)
		}
		who := requesterOf(ctx)
		host, err := who.source(in.Host)
		if err == nil {
			note(ctx, logline.KeyHost, host)
			err = who.mayManage("take or restore checkpoints", host)
		}
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithCancel(ctx)
		stream, err := s.talkTo(ctx, host)
		if err != nil {
			cancel()
			return nil, err
		}
		s.Logger.Info("proxying a checkpoint stream", "host", host, "requester", who.name())
		return &huma.StreamResponse{Body: func(c huma.Context) {
			defer cancel()
			audit := s.Audit.With("who", who.String(), "by", who.name(), logline.KeyHost, host)
			if err := s.passOn(c.BodyWriter().(http.ResponseWriter), stream, audit, cancel); err != nil {
				s.Logger.Warn("checkpoint stream failed", "host", host, logline.KeyError, err)
			}
		}}, nil
	})
}

type talkStream = migratev1.Agent_TalkClient

// talkTo begins a talk with an agent that is there.
func (s *Server) talkTo(ctx context.Context, host string) (talkStream, error) {
	agent, err := s.Agents.Agent(host)
	if errors.Is(err, scheduler.ErrNoSuchHost) {
		return nil, problemOf(fmt.Errorf("%s: %w", host, scheduler.ErrNoSuchHost))
	}
	var stream talkStream
	if err == nil {
		stream, err = agent.Talk(ctx)
	}
	if err == nil {
		_, err = stream.Header()
	}
	if err != nil {
		return nil, newProblem(http.StatusBadGateway, api.CodeUnreachable, fmt.Sprintf("%s is not responding: %v", host, err))
	}
	return stream, nil
}

// lastWordsTake is how long a client may take to hear the agent's last words.
const lastWordsTake = 10 * time.Second

// passOn takes the client's connection over and copies both ways until the agent has said its last word, or the client
// has gone.
func (s *Server) passOn(w http.ResponseWriter, stream talkStream, audit *slog.Logger, gone context.CancelFunc) error {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return err
	}
	defer conn.Close()
	defer s.OnStop(func() { conn.Close() })()
	if _, err := fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", api.TalkProtocol); err != nil {
		return err
	}
	agent, left := migratev1.TalkToAgent(stream), make(chan struct{})
	go func() {
		defer close(left)
		if err := passOrder(agent, buffered, audit); err != nil {
			// What is still on its way here would have the connection reset, and the last words lost.
			_, _ = io.Copy(io.Discard, buffered)
		}
		gone()
	}()
	err = passReports(conn, agent, audit)
	if half, ok := conn.(interface{ CloseWrite() error }); ok && err == nil {
		err = half.CloseWrite()
		_ = conn.SetReadDeadline(time.Now().Add(lastWordsTake))
		<-left
	}
	if errors.Is(err, net.ErrClosed) || stream.Context().Err() != nil {
		return nil // the client has gone, or this server stops
	}
	return err
}

// hearing is a talk in which nothing is said.
func hearing(r io.Reader) *checkpoint.Talk {
	return checkpoint.NewTalk(struct {
		io.Reader
		io.Writer
	}{r, io.Discard})
}

// passOrder tells the audit log what a client wants before the agent hears it, and copies the rest. Its errors are those of the latter.
func passOrder(agent io.ReadWriter, client io.Reader, audit *slog.Logger) error {
	word, payload, err := hearing(client).Hear()
	if err != nil {
		return nil //nolint:nilerr // he has gone, or is as good as
	}
	var order checkpoint.Order
	_ = json.Unmarshal(payload, &order) // or the agent refuses it
	if o := order.Checkpoint; o != nil {
		audit.Info("checkpoint", "pid", o.PID, "stop", o.Stop)
	}
	if o := order.Restore; o != nil {
		audit.Info("restore", "unverified", o.Unverified)
	}
	if err := checkpoint.NewTalk(agent).Say(word, payload); err != nil {
		return err
	}
	_, err = io.Copy(agent, client)
	return err
}

// An auditedReport is what the audit log takes of a [migrate.Report]. The lists of a whole one could take a hundred times
// the memory of their JSON.
type auditedReport struct {
	ID       string        `json:"id"`
	PID      int           `json:"pid"`
	ToPID    int           `json:"to_pid"`
	Command  string        `json:"command"`
	State    migrate.State `json:"state"`
	Settled  bool          `json:"settled"`
	Reason   string        `json:"reason"`
	Blockers []struct{}    `json:"blockers"` // are only counted
}

// passReports copies all that an agent says, and tells the audit log its last report.
func passReports(client io.Writer, agent io.Reader, audit *slog.Logger) error {
	var last []byte
	for talk := hearing(io.TeeReader(agent, client)); ; {
		word, payload, err := talk.Hear()
		if err == nil {
			if word == checkpoint.WordReport {
				last = payload
			}
			continue
		}
		var r auditedReport
		if json.Unmarshal(last, &r) != nil || !r.Settled {
			r.State, r.Reason = "", "the stream was interrupted: see the agent's log for the outcome"
		}
		audit.Info("outcome", logline.KeyMigration, scheduler.Name(r.ID), "pid", cmp.Or(r.ToPID, r.PID), "command", scheduler.Name(migrate.Program(r.Command)),
			logline.KeyState, scheduler.Name(string(r.State)), logline.KeyReason, migrate.Clip(r.Reason, 400), "blockers", len(r.Blockers))
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	}
}
