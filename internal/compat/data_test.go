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
	t.Parallel()
	Gate{
		Files: "checkpoint.json.gz",
		Check: func(t testing.TB, r Release, name string) {
			Preserved(t, "checkpoint", r.File(t, name), run(t, r.File(t, "checkpoint"), "go", "run", "./testdata/dump"))
		},
		Breaks: []Break{DroppedFrom("image")},
	}.Run(t)
}

// droppedState is a break in which a coordinator loses a field of a migration.
var droppedState = Break{Files: "state/migrations.json", Old: `"from":`, New: `"dropped":`, Want: "].dropped is"}

func TestReleasedDataDirectory(t *testing.T) {
	t.Parallel()
	Gate{
		Files: "data-dir.tar.gz",
		Check: func(t testing.TB, r Release, name string) {
			checkState(t, startCoordinator(t, r.File(t, name)), r)
		},
		Breaks: []Break{droppedState},
	}.Run(t)
}

func TestReleasedSnapshot(t *testing.T) {
	t.Parallel()
	Gate{
		Files: "snapshot",
		Check: func(t testing.TB, r Release, name string) {
			c := startCoordinator(t, nil)
			if _, err := c.Operator().RestoreSnapshot(t.Context(), r.File(t, name)); err != nil {
				t.Fatal(err)
			}
			checkState(t, c, r)
		},
		Breaks: []Break{droppedState},
	}.Run(t)
}

// checkState compares the API's responses with those of the release.
func checkState(t testing.TB, c *clustertest.Cluster, r Release) {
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
func startCoordinator(t testing.TB, archive []byte) *clustertest.Cluster {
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

func get(t testing.TB, c *clustertest.Cluster, route string) []byte {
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

func run(t testing.TB, stdin []byte, program string, args ...string) []byte {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Stdin, cmd.Stderr = bytes.NewReader(stdin), t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v", cmd.Args, err)
	}
	return out
}
