package agent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/trust"
)

// maxRequestBytes bounds a request on a socket; the API's are below a kilobyte.
const maxRequestBytes = 1 << 20

// Headers in which the coordinators are told where a request is made, and by which user of that host.
const (
	localHost = "Pagurus-Local-Host"
	localUser = "Pagurus-Local-User"
)

// serveSockets passes the coordinators' HTTP API on to local users. The coordinators see the
// operator's certificate, or the agent's, and take a request that names no host to mean this one.
func (a *Agent) serveSockets() error {
	transport := &http.Transport{
		TLSClientConfig:     cmp.Or(a.config.Operator, a.config.Credentials).Client(trust.AllowRoles(trust.RoleCoordinator)),
		DialContext:         (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
		TLSHandshakeTimeout: 10 * time.Second,
		IdleConnTimeout:     time.Minute,
		MaxIdleConnsPerHost: 128, // or each of many who poll costs a handshake
	}
	a.closeLast("proxy", func() error { transport.CloseIdleConnections(); return nil })
	proxy := &httputil.ReverseProxy{
		Transport:     &anyCoordinator{coordinators: a.coordinators, transport: transport},
		FlushInterval: -1, // events are to be seen when they happen
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme = "https" // and anyCoordinator chooses the host
			r.Out.Header.Set(localHost, a.config.Host)
			r.Out.Header.Del(localUser)
			if uid, ok := r.In.Context().Value(uidKey{}).(uint32); ok {
				r.Out.Header.Set(localUser, strconv.FormatUint(uint64(uid), 10))
			}
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if r.Context().Err() == nil {
				a.logger.Warn("failed to forward a request", keyError, err)
			}
			writeUnavailable(w, err)
		},
		ErrorLog: slog.NewLogLogger(a.logger.Handler(), slog.LevelDebug),
	}
	server := &http.Server{
		Handler:           http.MaxBytesHandler(proxy, maxRequestBytes),
		ReadHeaderTimeout: 10 * time.Second,
		BaseContext:       func(net.Listener) context.Context { return a.stopping },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			uid, err := peerUID(c)
			if err != nil {
				a.logger.Warn("failed to read socket peer credentials", keyError, err)
				return ctx
			}
			return context.WithValue(ctx, uidKey{}, uid)
		},
		ErrorLog: slog.NewLogLogger(a.logger.Handler(), slog.LevelDebug),
	}
	a.closeLast("sockets", server.Close)
	for _, path := range a.config.Sockets {
		l, err := listenUnix(path)
		if err != nil {
			return err
		}
		a.running.Go(func() {
			if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
				a.logger.Error("socket server failed", "path", path, keyError, err)
			}
		})
	}
	return nil
}

type uidKey struct{}

// listenUnix makes a socket that only its owner may open. One that is there
// was left by an agent that was killed: the journal's lock has shown that no
// other one runs.
func listenUnix(path string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("creating the socket directory: %w", err)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("replacing the socket: %w", err)
	}
	// The file is made with the socket's mode (unix_bind_bsd, net/unix/af_unix.c): it is at no time open to others, whatever the umask.
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		failed := c.Control(func(fd uintptr) { err = unix.Fchmod(int(fd), 0o600) })
		return errors.Join(failed, err)
	}}
	l, err := config.Listen(context.Background(), "unix", path)
	if err != nil {
		return nil, fmt.Errorf("listening on the socket: %w", err)
	}
	return l, nil
}

// writeUnavailable answers in the coordinators' own words that none of them
// does, so that clients try again.
func writeUnavailable(w http.ResponseWriter, err error) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(http.StatusServiceUnavailable)
	_ = json.NewEncoder(w).Encode(map[string]any{ // the client is gone if this fails
		"status": http.StatusServiceUnavailable, "title": http.StatusText(http.StatusServiceUnavailable),
		"code": "no-leader", "detail": "this host's agent cannot reach a coordinator: " + err.Error(),
	})
}

// anyCoordinator sends a request to one coordinator after the other until one can be
// reached. What one of them may have begun to do is not sent to another.
type anyCoordinator struct {
	coordinators *coordinators
	transport    *http.Transport
}

var _ http.RoundTripper = (*anyCoordinator)(nil)

func (r *anyCoordinator) RoundTrip(req *http.Request) (*http.Response, error) {
	var content []byte
	if req.Body != nil {
		var err error
		content, err = io.ReadAll(req.Body)
		req.Body.Close()
		if err != nil {
			return nil, err
		}
	}
	err := errNoCoordinator
	known := r.coordinators.known()
	for i, m := range known {
		if m.Meta.HTTP == "" {
			continue
		}
		var resp *http.Response
		if resp, err = r.send(req, m, content); err == nil {
			if resp.StatusCode == http.StatusServiceUnavailable { // it may be cut off from the others, or removed
				r.coordinators.prefer(known[(i+1)%len(known)].Name)
			}
			return resp, nil
		}
		var dialing *net.OpError
		if req.Context().Err() != nil || !errors.As(err, &dialing) || dialing.Op != "dial" {
			return nil, err
		}
	}
	return nil, err
}

func (r *anyCoordinator) send(req *http.Request, m member.Member, content []byte) (*http.Response, error) {
	// One whose machine is lost leaves a connection open on which TCP would try for a quarter of an hour.
	ctx, cancel := context.WithCancelCause(req.Context())
	answered := make(chan struct{})
	defer close(answered)
	go func() {
		if r.coordinators.awaitLost(m, answered) {
			cancel(fmt.Errorf("%s stopped responding", m.Name))
		}
	}()
	out := req.Clone(ctx)
	out.URL.Host, out.Host = m.Meta.HTTP, m.Meta.HTTP
	if req.Body != nil {
		out.Body = io.NopCloser(bytes.NewReader(content))
		out.ContentLength = int64(len(content))
	}
	return r.transport.RoundTrip(out)
}
