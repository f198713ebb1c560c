package coordinator

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/logline"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// registerTalk lets clients talk to agents about checkpoints. No log is needed for that, so that any server
// passes it on.
func (s *Server) registerTalk(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "talk", Method: http.MethodPost, Path: "/v1/talk", Summary: "Keep a process in a file, or restore one",
		Description:   "Switches to the protocol " + api.TalkProtocol + ", by which migratectl and the host's agent send each other the file.",
		DefaultStatus: http.StatusSwitchingProtocols,
		Responses:     map[string]*huma.Response{"101": {Description: "the protocol is " + api.TalkProtocol + " from now on"}},
	}, func(ctx context.Context, in *struct {
		Host    string `query:"host" maxLength:"63" example:"host-a" doc:"the host that it is about; a request by way of an agent's socket may leave it out"`
		Upgrade string `header:"Upgrade" example:"pagurus-checkpoint" doc:"the protocol"`
	},
	) (*huma.StreamResponse, error) {
		if in.Upgrade != api.TalkProtocol {
			return nil, newProblem(http.StatusUpgradeRequired, api.CodeInvalid, "this takes a connection that switches to the protocol "+api.TalkProtocol)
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
		s.logger.Info("passing on what is said about a checkpoint", "host", host, "requester", who.name())
		return &huma.StreamResponse{Body: func(c huma.Context) {
			defer cancel()
			if err := s.passOn(c.BodyWriter().(http.ResponseWriter), stream, cancel); err != nil {
				s.logger.Warn("passing on what is said about a checkpoint", "host", host, logline.KeyError, err)
			}
		}}, nil
	})
}

type talkStream = migratev1.Agent_TalkClient

// talkTo begins a talk with an agent that is there.
func (s *Server) talkTo(ctx context.Context, host string) (talkStream, error) {
	agent, err := s.conns.Agent(host)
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
		return nil, newProblem(http.StatusBadGateway, api.CodeUnreachable, fmt.Sprintf("%s does not answer: %v", host, err))
	}
	return stream, nil
}

// lastWordsTake is how long a client may take to hear the agent's last words.
const lastWordsTake = 10 * time.Second

// passOn takes the client's connection over and copies both ways until the agent has said its last word, or the client
// has gone.
func (s *Server) passOn(w http.ResponseWriter, stream talkStream, gone context.CancelFunc) error {
	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(s.stopping, func() { conn.Close() })()
	if _, err := fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", api.TalkProtocol); err != nil {
		return err
	}
	agent, left := migratev1.TalkToAgent(stream), make(chan struct{})
	go func() {
		defer close(left)
		if _, err := io.Copy(agent, buffered); err != nil {
			// What is still on its way here would have the connection reset, and the last words lost.
			_, _ = io.Copy(io.Discard, buffered)
		}
		gone()
	}()
	_, err = io.Copy(conn, agent)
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
