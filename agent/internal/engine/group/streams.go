package group

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/yamux"
	"golang.org/x/sync/errgroup"
)

// split returns a stream for each member, in the same order on both hosts. They end with conn.
func split(ctx context.Context, conn net.Conn, members int, source bool) (streams []net.Conn, err error) {
	config := yamux.DefaultConfig()
	// The engines have timeouts of their own, and the connection may pause while it is dialled again.
	config.EnableKeepAlive, config.ConnectionWriteTimeout, config.StreamOpenTimeout, config.StreamCloseTimeout = false, 24*time.Hour, 0, 0
	config.MaxStreamWindowSize, config.LogOutput = 8<<20, io.Discard
	open := yamux.Server
	if source {
		open = yamux.Client
	}
	session, err := open(conn, config)
	for err == nil && len(streams) < members {
		var stream net.Conn
		if source {
			stream, err = session.Open()
		} else {
			stream, err = session.AcceptStreamWithContext(ctx)
		}
		streams = append(streams, stream)
	}
	if err != nil {
		return nil, fmt.Errorf("opening the streams of the group: %w", err)
	}
	return streams, nil
}

// together calls f for all members at once. The first error cancels the others, and is returned.
func together(ctx context.Context, members int, f func(ctx context.Context, i int) error) error {
	running, ctx := errgroup.WithContext(ctx)
	for i := range members {
		running.Go(func() error { return f(ctx, i) })
	}
	return running.Wait()
}

// all calls f for all members at once, whatever becomes of the others.
func all(members int, f func(i int) error) error {
	errs := make([]error, members)
	var running sync.WaitGroup
	for i := range members {
		running.Go(func() { errs[i] = f(i) })
	}
	running.Wait()
	return errors.Join(errs...)
}

// inWaves calls f for the members that depend on others, and then for the rest.
func inWaves(dependent []bool, f func(i int) error) error {
	for _, wave := range []bool{true, false} {
		err := all(len(dependent), func(i int) error {
			if dependent[i] != wave {
				return nil
			}
			return f(i)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func joinTexts(texts []string) string {
	var kept []string
	for _, text := range texts {
		if text != "" {
			kept = append(kept, text)
		}
	}
	return strings.Join(kept, "; ")
}
