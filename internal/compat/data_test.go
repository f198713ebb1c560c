package compat

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/clustertest"
)

// server is the name of the coordinator that wrote the data directories.
const server = "host-a"

func TestReleasedCheckpoint(t *testing.T) {
	ForEachRelease(t, func(t *testing.T, r Release) {
		Preserved(t, "checkpoint", r.File(t, "checkpoint.json.gz"), run(t, r.File(t, "checkpoint"), "go", "run", "./testdata/dump"))
	})
}

func TestReleasedDataDirectory(t *testing.T) {
	t.Parallel()
	ForEachRelease(t, func(t *testing.T, r Release) {
		checkState(t, startCoordinator(t, r.File(t, "data-dir.tar.gz")), r)
	})
}

func TestReleasedSnapshot(t *testing.T) {
	t.Parallel()
	ForEachRelease(t, func(t *testing.T, r Release) {
		c := startCoordinator(t, nil)
		if _, err := c.Operator().RestoreSnapshot(t.Context(), r.File(t, "snapshot")); err != nil {
			t.Fatal(err)
		}
		checkState(t, c, r)
	})
}

// checkState compares the API's responses with those of the release.
func checkState(t *testing.T, c *clustertest.Cluster, r Release) {
	t.Helper()
	// A snapshot waits until the whole log is applied.
	if _, err := c.Operator().Snapshot(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, name := range r.Match(t, "state/*.json") {
		route := "/v1/" + strings.TrimSuffix(path.Base(name), ".json")
		Preserved(t, route, r.File(t, name), get(t, c, route))
	}
}

// startCoordinator starts a cluster of one, from a tar archive of its data directory unless that is nil.
func startCoordinator(t *testing.T, archive []byte) *clustertest.Cluster {
	t.Helper()
	c := clustertest.New(t)
	c.AddCoordinators(1, server)
	if archive != nil {
		dir := c.Config(server).DataDir
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		run(t, archive, "tar", "-xC", dir)
	}
	c.Boot(server)
	c.Leader()
	return c
}

func get(t *testing.T, c *clustertest.Cluster, route string) []byte {
	t.Helper()
	client := http.Client{Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", c.Config(server).HTTPSocket)
	}}}
	defer client.CloseIdleConnections()
	response, err := client.Get("http://localhost" + route)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		t.Fatalf("GET %s: %s, %v: %s", route, response.Status, err, body)
	}
	return body
}

func run(t *testing.T, stdin []byte, program string, args ...string) []byte {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Stdin, cmd.Stderr = bytes.NewReader(stdin), t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v", cmd.Args, err)
	}
	return out
}
