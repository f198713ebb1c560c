package api

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
)

// Config says how to reach the coordinators: by TLS at any of some addresses,
// or by a unix socket.
type Config struct {
	Servers []string // host:port
	TLS     *tls.Config
	Socket  string
	// Token is the secret of a bearer token. Servers are the ports for tokens then, and TLS is by [trust.BearerClient].
	Token string
	// Patience is how long a request is repeated that no server answers.
	// Zero means DefaultPatience.
	Patience time.Duration
	// Retrying, if set, is called before each pause with the time spent on the request and its last error.
	Retrying func(waited time.Duration, err error)
	// Dial connects to a server; nil: by TCP, from here.
	Dial Dialer
}

// A Dialer is as [net.Dialer.DialContext].
type Dialer func(ctx context.Context, network, address string) (net.Conn, error)

// DefaultPatience outlasts the election of a new leader.
const DefaultPatience = 15 * time.Second

const (
	retryMin = 50 * time.Millisecond
	retryMax = time.Second
)

// MaxDocumentBytes bounds answers, and snapshots that are sent back.
const MaxDocumentBytes = 64 << 20

// ErrNoAnswer says that no coordinator answered.
var ErrNoAnswer = errors.New("no response from any coordinator")

// A Client asks the coordinators. It may be used by many goroutines.
type Client struct {
	http     *http.Client
	bases    []string // of URLs
	patience time.Duration
	retrying func(time.Duration, error)
	token    string
}

// NewClient makes a client; nothing is connected yet.
func NewClient(c Config) (*Client, error) {
	transport := &http.Transport{
		TLSClientConfig:     c.TLS,
		TLSHandshakeTimeout: 5 * time.Second,
		IdleConnTimeout:     time.Minute,
	}
	dialer := &net.Dialer{Timeout: 5 * time.Second}
	client := &Client{http: &http.Client{Transport: transport}, patience: c.Patience, retrying: c.Retrying, token: c.Token}
	if client.patience == 0 {
		client.patience = DefaultPatience
	}
	switch {
	case c.Socket != "" && c.Token != "":
		return nil, errors.New("tokens cannot be used with a socket: connect to a coordinator's token_port")
	case c.Socket != "" && len(c.Servers) == 0:
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, "unix", c.Socket)
		}
		client.bases = []string{"http://coordinator"}
	case c.Socket == "" && len(c.Servers) > 0 && c.TLS != nil:
		if transport.DialContext = c.Dial; c.Dial == nil {
			transport.DialContext = dialer.DialContext
		}
		for _, server := range c.Servers {
			if _, _, err := net.SplitHostPort(server); err != nil {
				return nil, fmt.Errorf("invalid coordinator address: %w", err)
			}
			client.bases = append(client.bases, "https://"+server)
		}
	default:
		return nil, errors.New("either a socket or server addresses with a TLS configuration are required")
	}
	return client, nil
}

// Close drops idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Move asks for a migration and returns it as soon as it is written down; it
// may be refused already.
func (c *Client) Move(ctx context.Context, req MoveRequest) (migrate.Report, error) {
	if req.Key == "" {
		req.Key = rand.Text() // so that repeating it is safe
	}
	return do[migrate.Report](ctx, c, http.MethodPost, "/v1/migrations", req)
}

// Migrations lists those that a filter chooses, oldest first, in as many requests as that takes.
func (c *Client) Migrations(ctx context.Context, f Filter) ([]migrate.Report, error) {
	for all, after := []migrate.Report{}, ""; ; {
		page, err := c.MigrationsAfter(ctx, f, after, 0)
		if all, after = append(all, page.Migrations...), page.Next; err != nil || after == "" {
			return all, err
		}
	}
}

// MigrationsAfter returns one page of them: those behind an id, or the first; at most limit, or if that is 0 as many as the server gives.
func (c *Client) MigrationsAfter(ctx context.Context, f Filter, after string, limit int) (Migrations, error) {
	query := url.Values{"state": {string(f.State)}, "host": {f.Host}, "after": {after}}
	maps.DeleteFunc(query, func(_ string, v []string) bool { return v[0] == "" })
	for key, n := range map[string]int{"pid": f.PID, "limit": limit} {
		if n != 0 {
			query.Set(key, strconv.Itoa(n))
		}
	}
	return do[Migrations](ctx, c, http.MethodGet, strings.TrimSuffix("/v1/migrations?"+query.Encode(), "?"), nil)
}

// Migration returns one migration.
func (c *Client) Migration(ctx context.Context, id string) (migrate.Report, error) {
	return do[migrate.Report](ctx, c, http.MethodGet, "/v1/migrations/"+url.PathEscape(id), nil)
}

// Cancel aborts a migration that has no decision yet; see CodeTooLate.
func (c *Client) Cancel(ctx context.Context, id string) (migrate.Report, error) {
	return do[migrate.Report](ctx, c, http.MethodPost, "/v1/migrations/"+url.PathEscape(id)+"/cancel", nil)
}

// Fence vouches that a host is lost for good which a migration awaits. If it was to run the process, the source does.
func (c *Client) Fence(ctx context.Context, id, host string) (migrate.Report, error) {
	return do[migrate.Report](ctx, c, http.MethodPost, "/v1/migrations/"+url.PathEscape(id)+"/fence", FenceRequest{Host: host})
}

// Check asks whether a process could move.
func (c *Client) Check(ctx context.Context, req CheckRequest) (migrate.Check, error) {
	return do[migrate.Check](ctx, c, http.MethodPost, "/v1/check", req)
}

// Hosts lists the hosts.
func (c *Client) Hosts(ctx context.Context) ([]migrate.Host, error) {
	list, err := do[Hosts](ctx, c, http.MethodGet, "/v1/hosts", nil)
	return list.Hosts, err
}

// Addresses lists the service addresses.
func (c *Client) Addresses(ctx context.Context) ([]migrate.Address, error) {
	list, err := do[Addresses](ctx, c, http.MethodGet, "/v1/addresses", nil)
	return list.Addresses, err
}

// AddAddress gives a host a service address; see CodeAddressTaken, CodeAddressUnfit
// and CodeAddressPending.
func (c *Client) AddAddress(ctx context.Context, req AddressRequest) (migrate.Address, error) {
	return do[migrate.Address](ctx, c, http.MethodPost, "/v1/addresses", req)
}

// RemoveAddress takes a service address away. If it is leaving then, its host has
// not answered, or could not do it, and will be told again.
func (c *Client) RemoveAddress(ctx context.Context, address string) (migrate.Address, error) {
	return do[migrate.Address](ctx, c, http.MethodDelete, "/v1/addresses/"+url.PathEscape(address), nil)
}

// Processes lists the processes of one host or, if that is empty, of all.
func (c *Client) Processes(ctx context.Context, host string) (Processes, error) {
	path := "/v1/processes"
	if host != "" {
		path += "?host=" + url.QueryEscape(host)
	}
	return do[Processes](ctx, c, http.MethodGet, path, nil)
}

// Status returns the view of whichever server answers.
func (c *Client) Status(ctx context.Context) (Status, error) {
	return do[Status](ctx, c, http.MethodGet, "/v1/status", nil)
}

// Servers lists the coordinators.
func (c *Client) Servers(ctx context.Context) (Servers, error) {
	return do[Servers](ctx, c, http.MethodGet, "/v1/servers", nil)
}

// RemoveServer takes one out of the cluster, and returns the rest; see CodeNoMajority.
func (c *Client) RemoveServer(ctx context.Context, name string) (Servers, error) {
	return do[Servers](ctx, c, http.MethodDelete, "/v1/servers/"+url.PathEscape(name), nil)
}

// Snapshot returns all that the replicated log holds.
func (c *Client) Snapshot(ctx context.Context) ([]byte, error) {
	s, err := do[Snapshot](ctx, c, http.MethodGet, "/v1/snapshot", nil)
	return s.Content, err
}

// RestoreSnapshot has the replicated log hold that and nothing else; see CodeUnsettled.
func (c *Client) RestoreSnapshot(ctx context.Context, content []byte) (Restored, error) {
	return do[Restored](ctx, c, http.MethodPut, "/v1/snapshot", Snapshot{Content: content})
}

// do sends a request until it is answered, to one server after the other.
func do[T any](ctx context.Context, c *Client, method, path string, body any) (answer T, err error) {
	var content []byte
	if body != nil {
		if content, err = json.Marshal(body); err != nil {
			return answer, err
		}
	}
	header := http.Header{}
	if content != nil {
		header.Set("Content-Type", "application/json")
	}
	if method == http.MethodDelete {
		header.Set("Idempotency-Key", rand.Text()) // so that a repetition is not told that there is none
	}
	err = c.patiently(ctx, func(base string) error {
		resp, err := c.send(ctx, method, base+path, header, content)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		// To its end, or the connection would be closed, and the next request cost a handshake.
		document, err := io.ReadAll(io.LimitReader(resp.Body, MaxDocumentBytes))
		if err == nil {
			err = json.Unmarshal(document, &answer)
		}
		if err != nil {
			return again{fmt.Errorf("reading the coordinator's response: %w", err)}
		}
		return nil
	})
	return answer, err
}

// again is an error after which the request may be repeated.
type again struct{ error }

func (a again) Unwrap() error { return a.error }

// patiently calls try with one server after the other until it succeeds, fails
// for good, or has failed for too long.
func (c *Client) patiently(ctx context.Context, try func(base string) error) error {
	began := time.Now()
	deadline := began.Add(c.patience)
	pause := retryMin
	for n := 0; ; n++ {
		err := try(c.bases[n%len(c.bases)])
		var retry again
		if !errors.As(err, &retry) {
			return err
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		// Another server is asked at once, all of them only after a pause.
		if (n+1)%len(c.bases) != 0 {
			continue
		}
		if time.Now().Add(pause).After(deadline) {
			return fmt.Errorf("%w: %w", ErrNoAnswer, retry.error)
		}
		if c.retrying != nil {
			c.retrying(time.Since(began), retry.error)
		}
		if !wait.Sleep(ctx, pause) {
			return ctx.Err()
		}
		pause = min(2*pause, retryMax)
	}
}

// send makes one attempt. An answer that is an error becomes one.
func (c *Client) send(ctx context.Context, method, url string, header http.Header, content []byte) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(content))
	if err != nil {
		return nil, err
	}
	maps.Copy(req.Header, header)
	return c.exchange(req)
}

func (c *Client) exchange(req *http.Request) (*http.Response, error) {
	req.Header.Set("User-Agent", "pagurus") // coordinators take Go's default for a client of an earlier release
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, again{err}
	}
	if resp.StatusCode < 300 {
		return resp, nil
	}
	defer resp.Body.Close()
	problem := &Error{}
	if err := json.NewDecoder(io.LimitReader(resp.Body, MaxDocumentBytes)).Decode(problem); err != nil || problem.Code == "" {
		problem = &Error{Status: resp.StatusCode, Code: CodeInternal, Detail: "the coordinator returned " + resp.Status}
	}
	if problem.Code == CodeNoLeader {
		return nil, again{problem}
	}
	return nil, problem
}
