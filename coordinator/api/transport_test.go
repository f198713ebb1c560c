package api_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

func TestTransportFailsOver(t *testing.T) {
	const broken = 0
	config := api.Config{Token: "secret"}
	for _, status := range []int{broken, http.StatusServiceUnavailable, http.StatusOK} {
		server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if status == broken || r.Header.Get("Authorization") != "Bearer secret" {
				panic(http.ErrAbortHandler)
			}
			w.WriteHeader(status)
		}))
		defer server.Close()
		config.Servers = append(config.Servers, server.Listener.Addr().String())
		config.TLS = server.Client().Transport.(*http.Transport).TLSClientConfig
	}
	client, err := api.NewClient(config)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	transport := client.Transport()
	for i, want := range []int{broken, http.StatusServiceUnavailable, http.StatusOK, http.StatusOK} {
		got := broken
		if resp, err := transport.RoundTrip(httptest.NewRequest(http.MethodGet, "/v1/hosts", nil)); err == nil {
			got = resp.StatusCode
			resp.Body.Close()
		}
		if got != want {
			t.Errorf("request %d: status %d, want %d", i, got, want)
		}
	}
}
