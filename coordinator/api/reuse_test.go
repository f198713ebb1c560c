package api_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

// The end of an answer comes after its document, as it does by way of a server that passes it on.
func TestConnectionIsKept(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "{}")
		_ = http.NewResponseController(w).Flush()
		fmt.Fprint(w, strings.Repeat(" ", 64<<10))
	}))
	defer server.Close()
	var dialled atomic.Int32
	client, err := api.NewClient(api.Config{
		Servers: []string{server.Listener.Addr().String()}, TLS: server.Client().Transport.(*http.Transport).TLSClientConfig, Patience: time.Minute,
		Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			dialled.Add(1)
			return new(net.Dialer).DialContext(ctx, network, address)
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	const requests = 20
	for range requests {
		if _, err := client.Status(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if dialled.Load() > requests/2 { // package http gives one up now and then on a slow machine
		t.Errorf("%d requests have taken %d connections", requests, dialled.Load())
	}
}
