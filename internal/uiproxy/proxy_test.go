package uiproxy

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

type upstream struct{ received *http.Request }

func (u *upstream) RoundTrip(r *http.Request) (*http.Response, error) {
	u.received = r
	return httptest.NewRecorder().Result(), nil
}

func TestAccess(t *testing.T) {
	const signedOut = "Authorization="
	for _, c := range []struct {
		name, request, header string
		readOnly              bool
		want                  int
	}{
		{"page without key", "GET /ui/", signedOut, false, 200},
		{"read", "GET /v1/hosts", "Cookie=a", false, 200},
		{"write", "POST /v1/migrations", "Origin=http://127.0.0.1:7415", false, 200},
		{"identity header", "GET /v1/hosts", "Pagurus-Local-User=0", false, 200},
		{"tunnel", "GET /v1/hosts", "Host=localhost:9000", false, 200},
		{"IPv6", "GET /v1/hosts", "Host=[::1]:9000", false, 200},
		{"read without key", "GET /v1/hosts", signedOut, false, 401},
		{"write without key", "PUT /v1/drains/a", signedOut, false, 401},
		{"key of another session", "GET /v1/hosts", "Authorization=Bearer " + New(nil, false).key, false, 401},
		{"rebinding", "GET /v1/hosts", "Host=localhost.example:7415", false, 403},
		{"rebinding the page", "GET /ui/", "Host=127.0.0.1.example", false, 403},
		{"cross-site", "POST /v1/migrations", "Sec-Fetch-Site=cross-site", false, 403},
		{"other local port", "POST /v1/migrations", "Origin=http://127.0.0.1:8000", false, 403},
		{"CORS preflight", "OPTIONS /v1/migrations", signedOut, false, 405},
		{"dot segments", "GET /ui/../v1/hosts", signedOut, false, 307},
		{"escaped dot segments", "GET /ui/%2e%2e/v1/hosts", signedOut, false, 404},
		{"escaped slash", "GET /v1/hosts/..%2Fsnapshot", "", false, 404},
		{"snapshot", "GET /v1/snapshot", "", false, 404},
		{"token", "PUT /v1/tokens/a", "", false, 404},
		{"read-only read", "GET /v1/drains/a", "", true, 200},
		{"read-only write", "DELETE /v1/drains/a", "", true, 403},
	} {
		t.Run(c.name, func(t *testing.T) {
			var coordinator upstream
			p := New(&coordinator, c.readOnly)
			method, path, _ := strings.Cut(c.request, " ")
			w, r := httptest.NewRecorder(), httptest.NewRequest(method, "http://127.0.0.1:7415"+path, nil)
			r.Header.Set("Authorization", "Bearer "+p.key)
			if name, value, ok := strings.Cut(c.header, "="); name == "Host" {
				r.Host = value
			} else if ok {
				r.Header.Set(name, value)
			}
			p.ServeHTTP(w, r)
			forwarded := coordinator.received != nil
			if w.Code != c.want || forwarded != (c.want == 200) {
				t.Fatalf("status %d, forwarded %t; want %d", w.Code, forwarded, c.want)
			}
			for name := range r.Header {
				if forwarded && coordinator.received.Header.Get(name) != "" {
					t.Errorf("header %s was forwarded", name)
				}
			}
		})
	}
}
