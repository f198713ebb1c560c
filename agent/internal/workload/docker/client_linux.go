package docker

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// findSocket finds the API socket of the dockerd that runs on this host.
func findSocket() (string, error) {
	pids, sockets, err := command.Listeners("dockerd")
	if err != nil {
		return "", fmt.Errorf("looking for dockerd: %w", err)
	}
	for _, pid := range pids {
		args, err := command.Arguments(pid)
		if procfs.UnlessGone(err) != nil {
			return "", err
		}
		if path, ok := strings.CutPrefix(command.Flag(args, "-H", "--host"), "unix://"); ok && slices.Contains(sockets, path) {
			return path, nil
		}
	}
	for _, path := range sockets {
		if filepath.Base(path) != "metrics.sock" && filepath.Base(filepath.Dir(path)) != "libnetwork" {
			return path, nil
		}
	}
	return "", sandbox.Refusef("start Docker on that host", "no dockerd listens on a Unix socket")
}

// errNotFound is Docker's answer for a missing object. A missing socket is a different error.
var errNotFound = errors.New("not found")

// call makes one request.
func call(ctx context.Context, method, path string, in, out any) error {
	socket, err := findSocket()
	if err != nil {
		return err
	}
	var body []byte
	if in != nil {
		if body, err = json.Marshal(in); err != nil {
			return err
		}
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://docker"+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("calling Docker: %w", err)
	}
	defer resp.Body.Close()
	if body, err = io.ReadAll(resp.Body); err != nil {
		return fmt.Errorf("calling Docker: %w", err)
	}
	var problem struct{ Message string }
	switch _ = json.Unmarshal(body, &problem); {
	case resp.StatusCode == http.StatusNotFound:
		return fmt.Errorf("docker: %s: %w", problem.Message, errNotFound)
	case resp.StatusCode >= http.StatusBadRequest:
		return fmt.Errorf("docker: %s", cmp.Or(problem.Message, resp.Status))
	case out == nil:
		return nil
	}
	return json.Unmarshal(body, out)
}

func get(ctx context.Context, path string, out any) error {
	return call(ctx, http.MethodGet, path, nil, out)
}

// find reports whether an object exists.
func find(ctx context.Context, path string, out any) (bool, error) {
	err := get(ctx, path, out)
	if errors.Is(err, errNotFound) {
		return false, nil
	}
	return err == nil, err
}

type listed struct {
	ID, State string
	Names     []string
	Labels    map[string]string
}

func (c listed) name() string {
	for _, name := range c.Names {
		if strings.Count(name, "/") == 1 { // the others are links
			return name[1:]
		}
	}
	return ""
}

// listRunning returns the running containers by ID.
func listRunning(ctx context.Context) (map[string]listed, error) {
	var list []listed
	err := get(ctx, "/containers/json", &list)
	byID := make(map[string]listed)
	for _, c := range list {
		byID[c.ID] = c
	}
	return byID, err
}

// listLabelled returns all containers with a label.
func listLabelled(ctx context.Context, label, value string) (all []listed, err error) {
	filter, _ := json.Marshal(map[string][]string{"label": {label + "=" + value}})
	err = get(ctx, "/containers/json?all=1&filters="+url.QueryEscape(string(filter)), &all)
	return all, err
}
