package uiproxy

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
)

// Only the dashboard's routes are forwarded, so that a session key cannot issue
// tokens, install hooks or read process memory.
var (
	reads = []string{
		"/v1/identity", "/v1/servers", "/v1/hosts", "/v1/hosts/{host}", "/v1/hosts/{host}/load", "/v1/load", "/v1/processes",
		"/v1/migrations", "/v1/migrations/{id}", "/v1/migrations/{id}/watch", "/v1/drains", "/v1/drains/{host}",
		"/v1/addresses", "/v1/balancing", "/v1/balancing/proposals",
	}
	writes = []string{
		"POST /v1/check", "POST /v1/hosts/{host}/check", "POST /v1/migrations", "POST /v1/migrations/{id}/cancel",
		"PUT /v1/drains/{host}", "DELETE /v1/drains/{host}",
	}
)

// A Proxy is one dashboard session. Serve it on a loopback address only.
type Proxy struct {
	key      string
	readOnly bool
	routes   http.ServeMux
	origins  http.CrossOriginProtection
}

// New returns a proxy with a new session key. The transport selects a
// coordinator and authenticates to it.
func New(transport http.RoundTripper, readOnly bool) *Proxy {
	p := &Proxy{key: rand.Text(), readOnly: readOnly}
	forward := &httputil.ReverseProxy{Transport: transport, Rewrite: filterHeaders, ErrorHandler: unavailable}
	p.routes.Handle("GET /{$}", http.RedirectHandler("/ui/", http.StatusFound))
	p.routes.Handle("GET /ui/", forward)
	for _, path := range reads {
		p.routes.Handle("GET "+path, p.authorize(forward))
	}
	for _, pattern := range writes {
		p.routes.Handle(pattern, p.authorize(forward))
	}
	return p
}

// SignInURL returns the link that signs a browser in. The key is in the
// fragment, which browsers leave out of requests and Referer headers.
func (p *Proxy) SignInURL(listener net.Addr) string {
	return "http://" + listener.String() + "/ui/#key=" + p.key
}

// IsLoopback reports whether host is "localhost" or a loopback IP address.
func IsLoopback(host string) bool {
	return strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
}

func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	// A page that uses DNS rebinding sends its own name. Any port is valid, as an SSH tunnel may change it.
	case !IsLoopback((&url.URL{Host: r.Host}).Hostname()):
		writeProblem(w, http.StatusForbidden, "forbidden", "unexpected Host header: open the dashboard at localhost or 127.0.0.1")
	case p.origins.Check(r) != nil:
		writeProblem(w, http.StatusForbidden, "forbidden", "cross-origin requests are not allowed")
	case r.URL.RawPath != "": // escaped dots or slashes could select another route upstream
		writeProblem(w, http.StatusNotFound, "not-found", "no such path")
	default:
		p.routes.ServeHTTP(w, r)
	}
}

func (p *Proxy) authorize(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		if p.readOnly {
			w.Header().Set("Pagurus-Read-Only", "true")
		}
		switch {
		case subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+p.key)) != 1:
			w.Header().Set("WWW-Authenticate", "Bearer")
			writeProblem(w, http.StatusUnauthorized, "unauthorized", "the session key is missing or has expired")
		case p.readOnly && r.Method != http.MethodGet:
			writeProblem(w, http.StatusForbidden, "forbidden", `this session is read-only: run "migratectl ui" without --read-only`)
		default:
			next.ServeHTTP(w, r)
		}
	}
}

// filterHeaders keeps the session key, cookies and identity headers from reaching the coordinator.
func filterHeaders(r *httputil.ProxyRequest) {
	r.Out.Header = http.Header{}
	for _, name := range []string{"Content-Type", "Idempotency-Key", "If-None-Match"} {
		if value := r.In.Header.Get(name); value != "" {
			r.Out.Header.Set(name, value)
		}
	}
}

func unavailable(w http.ResponseWriter, _ *http.Request, err error) {
	w.Header().Set("Refresh", "2") // if the page itself failed to load, no script is there to retry
	writeProblem(w, http.StatusServiceUnavailable, "no-leader", "cannot reach a coordinator: "+err.Error())
}

// writeProblem responds in the API's error format.
func writeProblem(w http.ResponseWriter, status int, code, detail string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	// This fails only if the browser has disconnected.
	_ = json.NewEncoder(w).Encode(map[string]any{"status": status, "title": http.StatusText(status), "code": code, "detail": detail})
}
