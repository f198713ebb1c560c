package uplink

import (
	"bytes"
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

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/trust"
)

// maxRequestBytes bounds a request on a socket; the API's are below a kilobyte.
const maxRequestBytes = 1 << 20

// Headers that tell the coordinators the host and user of a request.
const (
	localHost = "Pagurus-Local-Host"
	localUser = "Pagurus-Local-User"
)

// ServeSockets proxies the coordinators' HTTP API on Unix sockets. The coordinators see the given
// identity, and take a request that names no host to mean this one.
func (c *Coordinators) ServeSockets(paths []string, identity *trust.Credentials) error {
	transport := &http.Transport{
		TLSClientConfig:     identity.Client(trust.AllowRoles(trust.RoleCoordinator)),
		DialContext:         (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
		TLSHandshakeTimeout: 10 * time.Second,
		IdleConnTimeout:     time.Minute,
		MaxIdleConnsPerHost: 128, // or many polling clients would each cost a handshake
	}
	c.daemon.Closers.Push("proxy", func() error { transport.CloseIdleConnections(); return nil })
	proxy := &httputil.ReverseProxy{
		Transport:     &anyCoordinator{coordinators: c, transport: transport},
		FlushInterval: -1, // for event streams
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme = "https" // and anyCoordinator chooses the host
			r.Out.Header.Set(localHost, c.daemon.Host)
			r.Out.Header.Del(localUser)
			if uid, ok := r.In.Context().Value(uidKey{}).(uint32); ok {
				r.Out.Header.Set(localUser, strconv.FormatUint(uint64(uid), 10))
			}
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if r.Context().Err() == nil {
				c.daemon.Log.Warn("failed to forward a request", logline.KeyError, err)
			}
			writeUnavailable(w, err)
		},
		ErrorLog: slog.NewLogLogger(c.daemon.Log.Handler(), slog.LevelDebug),
	}
	server := &http.Server{
		Handler:           http.MaxBytesHandler(proxy, maxRequestBytes),
		ReadHeaderTimeout: 10 * time.Second,
		BaseContext:       func(net.Listener) context.Context { return c.daemon.Stopping },
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			uid, err := peerUID(conn)
			if err != nil {
				c.daemon.Log.Warn("failed to read socket peer credentials", logline.KeyError, err)
				return ctx
			}
			return context.WithValue(ctx, uidKey{}, uid)
		},
		ErrorLog: slog.NewLogLogger(c.daemon.Log.Handler(), slog.LevelDebug),
	}
	c.daemon.Closers.Push("sockets", server.Close)
	for _, path := range paths {
		l, err := listenUnix(path)
		if err != nil {
			return err
		}
		c.daemon.Tasks.Go(func() {
			if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
				c.daemon.Log.Error("socket server failed", "path", path, logline.KeyError, err)
			}
		})
	}
	return nil
}

type uidKey struct{}

// listenUnix creates a socket that only its owner may open. It replaces an existing
// one, because the journal's lock proves that no other agent is running.
func listenUnix(path string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("creating the socket directory: %w", err)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("replacing the socket: %w", err)
	}
	// The file gets the socket's mode (unix_bind_bsd, net/unix/af_unix.c), so it is never open to others, whatever the umask.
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

// writeUnavailable sends the coordinators' own error for a missing leader, so that clients retry.
func writeUnavailable(w http.ResponseWriter, err error) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(http.StatusServiceUnavailable)
	_ = json.NewEncoder(w).Encode(map[string]any{ // the client is gone if this fails
		"status": http.StatusServiceUnavailable, "title": http.StatusText(http.StatusServiceUnavailable),
		"code": "no-leader", "detail": "this host's agent cannot reach a coordinator: " + err.Error(),
	})
}

// anyCoordinator sends a request to one coordinator after another until one can be
// reached. A request that one of them may have received is not sent again.
type anyCoordinator struct {
	coordinators *Coordinators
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
				r.coordinators.Prefer(known[(i+1)%len(known)].Name)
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
	// If the coordinator's machine is lost, TCP would retransmit for a quarter of an hour.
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

// peerUID returns the user at the other end of a Unix socket.
func peerUID(c net.Conn) (uint32, error) {
	u, ok := c.(*net.UnixConn)
	if !ok {
		return 0, fmt.Errorf("%T is not a Unix socket", c)
	}
	raw, err := u.SyscallConn()
	if err != nil {
		return 0, err
	}
	var credentials *unix.Ucred
	var failed error
	err = raw.Control(func(fd uintptr) {
		credentials, failed = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := errors.Join(err, os.NewSyscallError("getsockopt SO_PEERCRED", failed)); err != nil {
		return 0, err
	}
	return credentials.Uid, nil
}
