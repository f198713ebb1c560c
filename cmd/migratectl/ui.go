package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/uiproxy"
)

// uiSession is the JSON output of ui.
type uiSession struct {
	URL      string       `json:"url"`
	Identity api.Identity `json:"identity"`
	ReadOnly bool         `json:"read_only,omitempty"`
}

func newUI(s *settings) *cobra.Command {
	var address string
	var readOnly bool
	cmd := &cobra.Command{
		Use:   "ui",
		Short: "Serve the web dashboard and print its sign-in URL",
		Long: `Serves the coordinator's dashboard on a loopback port until interrupted, and prints a
sign-in URL. The browser needs no certificate: requests use migratectl's credentials,
with the same role and scope.

Keep the URL private. It is valid until the command exits. To use it from another
machine, forward the port with SSH.`,
		Example: "  migratectl ui\n  migratectl ui --read-only --listen 8080",
		Args:    cobra.NoArgs,
		RunE: s.asking(func(cmd *cobra.Command, client *api.Client, _ []string) error {
			listener, err := listenLoopback(address)
			if err != nil {
				return err
			}
			defer listener.Close()
			id, err := client.Identity(cmd.Context())
			if hasCode(err, api.CodeNotFound) {
				return errors.New("this coordinator has no dashboard: upgrade the coordinators")
			} else if err != nil {
				return err
			}
			proxy := uiproxy.New(client.Transport(), readOnly)
			session := uiSession{URL: proxy.SignInURL(listener.Addr()), Identity: id, ReadOnly: readOnly}
			if err := s.output(cmd).write(session, func(w io.Writer) { fmt.Fprintln(w, session.URL) }); err != nil {
				return err
			}
			if !s.json {
				fmt.Fprintf(cmd.ErrOrStderr(), "Open this URL to sign in as %s (%s). Press Ctrl-C to end the session.\n", id.Name, id.Role)
				fmt.Fprintf(cmd.ErrOrStderr(), "From another machine, first run: ssh -N -L %[1]s:%[1]s HOST\n", listener.Addr())
			}
			server := &http.Server{Handler: proxy, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute}
			defer context.AfterFunc(cmd.Context(), func() { server.Close() })()
			if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
				return fmt.Errorf("serving the dashboard: %w", err)
			}
			return nil
		}),
	}
	cmd.Flags().StringVar(&address, "listen", "", "loopback `[ADDRESS:]PORT` to serve on (default: a free port on 127.0.0.1)")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "refuse check, move, cancel and drain in this session")
	return cmd
}

func listenLoopback(address string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(address)
	switch {
	case err == nil:
	case strings.Trim(address, "0123456789") == "":
		port = address
	default:
		host = address
	}
	if host = cmp.Or(host, "127.0.0.1"); !uiproxy.IsLoopback(host) {
		return nil, fmt.Errorf("--listen %s is not a loopback address, and the session is not encrypted: use --listen PORT and forward it with ssh -L", address)
	}
	listener, err := net.Listen("tcp", net.JoinHostPort(host, port))
	if err != nil {
		return nil, fmt.Errorf("%w (choose another port with --listen)", err)
	}
	return listener, nil
}
