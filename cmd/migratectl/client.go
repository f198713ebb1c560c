package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/cmd/internal/localagent"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/trust"
)

// defaultTLS is where an operator's certificate lies if nothing else is said.
const defaultTLS = "/etc/pagurus"

// socketPatience is for one of several sockets on the same machine.
const socketPatience = 2 * time.Second

// socketPasses is how often those sockets are tried while some of them time out.
const socketPasses = 5

// client connects to a coordinator; the caller closes it. It also resolves host names and
// ID prefixes in the flags and arguments, so read those afterwards.
func (s *settings) client(ctx context.Context) (*api.Client, target, error) {
	agent, err := s.awaitAgent(ctx, lab.AgentSocket)
	if err != nil {
		return nil, target{}, err
	}
	t, err := s.target(lab.AgentSocket)
	if errors.Is(err, lab.ErrNone) && cmp.Or(s.lab, os.Getenv("MIGRATE_LAB")) == "" {
		err = fmt.Errorf("no agent is running on this host (%s), and %w", cmp.Or(agent.Detail, `start it, run "migratectl init" or "join", or use --server`), err)
	}
	if err != nil {
		return nil, t, err
	}
	config := api.Config{Patience: s.patience}
	if t.local && agent.State == localagent.Ready {
		config.Patience, config.Retrying = s.timeoutOr(localPatience), s.noticeOfRetry()
	}
	if config.Token, err = s.token(); err != nil {
		return nil, t, err
	}
	switch {
	case t.server == "":
		config.Socket, err = firstThatAnswers(ctx, t.sockets)
	case strings.HasPrefix(t.server, "/"):
		config.Socket = t.server
	default:
		if config.Servers, err = serverAddresses(t.server, config.Token != ""); err != nil {
			return nil, t, err
		}
		if config.Token == "" {
			config.TLS, err = s.tls()
		} else if config.TLS, err = trust.BearerClient(s.files().CA); err != nil {
			err = fmt.Errorf("loading the CA certificate for --server (see --ca): %w", err)
		}
	}
	if err != nil {
		return nil, t, err
	}
	c, err := api.NewClient(config)
	if err != nil {
		return nil, t, err
	}
	if err = s.running.resolve(ctx, c); err == nil {
		err = s.running.noteRestriction(ctx, c)
	}
	if err != nil {
		c.Close()
		return nil, t, err
	}
	return c, t, nil
}

// asking is a verb that needs a client.
func (s *settings) asking(verb func(*cobra.Command, *api.Client, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		client, _, err := s.client(cmd.Context())
		if err != nil {
			return err
		}
		defer client.Close()
		return verb(cmd, client, args)
	}
}

// firstThatAnswers is one of several sockets that lead to the same place. Each
// is an agent's: one may be down, or hang, while others serve.
func firstThatAnswers(ctx context.Context, sockets []string) (string, error) {
	if len(sockets) == 1 {
		return sockets[0], nil
	}
	var failed []error
	for try := range socketPasses * len(sockets) {
		if try > 0 && try%len(sockets) == 0 {
			// An agent may be waiting for a lost coordinator, until gossip reports it.
			if !errors.Is(errors.Join(failed...), context.DeadlineExceeded) {
				break
			}
			failed = nil
		}
		path := sockets[try%len(sockets)]
		err := answers(ctx, path)
		if err == nil {
			return path, nil
		}
		if ctx.Err() != nil {
			return "", ctx.Err()
		}
		failed = append(failed, err)
	}
	return "", fmt.Errorf("no agent is reachable: %w", errors.Join(failed...))
}

// answers reports whether a coordinator can be asked by way of a socket.
func answers(ctx context.Context, path string) error {
	client, err := api.NewClient(api.Config{Socket: path, Patience: socketPatience})
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, socketPatience)
	defer cancel()
	if _, err := client.Status(ctx); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// files are the caller's certificate, its key and the authority to trust.
func (s *settings) files() trust.Files {
	path := func(flag, variable, name string) string {
		return cmp.Or(flag, os.Getenv(variable), filepath.Join(defaultTLS, name))
	}
	return trust.Files{
		CA:   path(s.tlsFiles.CA, "MIGRATE_CA", "ca.pem"),
		Cert: path(s.tlsFiles.Cert, "MIGRATE_CERT", "operator.pem"),
		Key:  path(s.tlsFiles.Key, "MIGRATE_KEY", "operator.key"),
	}
}

// source is the host that a verb with --from is about.
func (t target) source(from string) (string, error) { return t.host(from, "--from") }

// host is the one that a flag names, or else this one.
func (t target) host(named, flag string) (string, error) {
	switch {
	case named != "" || t.local:
		return named, nil // the agent says where it is
	case t.server != "":
		name, err := os.Hostname()
		if err != nil {
			return "", fmt.Errorf("cannot determine the host name (specify it with %s): %w", flag, err)
		}
		return name, nil
	}
	return "", fmt.Errorf("%s HOST is required outside the lab's hosts (\"migratectl ps\" shows where each process runs)", flag)
}
