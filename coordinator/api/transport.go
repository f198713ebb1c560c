package api

import (
	"net/http"
	"strings"
	"sync/atomic"
)

// Transport returns a round tripper for proxies. It sends each request to a
// coordinator with the client's credentials, whatever host the URL names. It
// does not retry, but after a failure the next request goes to the next server.
func (c *Client) Transport() http.RoundTripper { return &failoverTransport{client: c} }

type failoverTransport struct {
	client  *Client
	current atomic.Int64 // index in client.bases
}

func (t *failoverTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	c, current := t.client, t.current.Load()
	req = req.Clone(req.Context())
	req.URL.Scheme, req.URL.Host, _ = strings.Cut(c.bases[current], "://")
	req.Host = req.URL.Host
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.http.Transport.RoundTrip(req)
	if err != nil && req.Context().Err() == nil || err == nil && resp.StatusCode == http.StatusServiceUnavailable {
		t.current.CompareAndSwap(current, (current+1)%int64(len(c.bases)))
	}
	return resp, err
}
