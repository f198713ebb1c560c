package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/cleanup"
)

const profileSocket = "/run/agent-profile.sock"

// enableProfiling restarts the agents with their profiling switch.
func enableProfiling(ctx context.Context, bed *testbed.Bed) error {
	for _, h := range bed.Lab.Hosts()[:2] {
		pid, err := h.Daemon("agent").PID(ctx)
		if err != nil {
			return err
		}
		line, err := h.Exec(ctx, "cat", fmt.Sprintf("/proc/%d/cmdline", pid))
		if err != nil {
			return err
		}
		args := append(strings.Split(strings.TrimRight(line, "\x00"), "\x00"), "--profile", profileSocket)
		if err := h.Daemon("agent").Run(ctx, args...); err != nil {
			return err
		}
	}
	return bed.Lab.AwaitDaemons(ctx)
}

// traceAgents records the execution traces of hosts' agents into files until stop is called.
func traceAgents(ctx context.Context, bed *testbed.Bed, files map[string]string) (stop func() error, err error) {
	var undo cleanup.Stack
	for host, file := range files {
		h, err := bed.Lab.Host(host)
		if err != nil {
			return undo.Close, err
		}
		root, err := h.Root()
		if err != nil {
			return undo.Close, err
		}
		post := func(path string) ([]byte, error) { return postTo(ctx, filepath.Join(root, profileSocket), path) }
		if _, err := post("/debug/recorder/start"); err != nil {
			return undo.Close, err
		}
		undo.Push("the recorder", func() error {
			trace, err := post("/debug/recorder/stop")
			return errors.Join(err, os.WriteFile(file, trace, 0o644))
		})
	}
	return undo.Close, nil
}

func postTo(ctx context.Context, socket, path string) ([]byte, error) {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://agent"+path, http.NoBody)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", path, body)
	}
	return body, err
}
