package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestProfileSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "p")
	stop, err := serveProfiles(path)
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket is %v, %v; want mode 0600", info, err)
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}}}
	for _, c := range [][2]string{
		{"pprof/goroutine?debug=1", "goroutine profile"}, {"recorder/stop", "not started"}, {"recorder/start", ""}, {"recorder/stop", " trace\x00"},
	} {
		response, err := client.Post("http://agent/debug/"+c[0], "", nil)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(response.Body)
		response.Body.Close()
		if err != nil || !strings.Contains(string(body), c[1]) {
			t.Errorf("%s: %.80q, %v; want %q", c[0], body, err, c[1])
		}
	}
	if err := stop(); err != nil {
		t.Fatal(err)
	}

	if err := os.WriteFile(path, []byte("kept"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := serveProfiles(path); err == nil {
		t.Error("a regular file was replaced by the socket")
	}
}
