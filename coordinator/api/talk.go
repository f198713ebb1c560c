package api

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
)

// TalkProtocol is what a connection switches to that carries a checkpoint, or a restore (package checkpoint).
const TalkProtocol = "pagurus-checkpoint"

// Talk connects to the agent of a host; without a name, to that of the host whose socket is asked. The
// connection ends with ctx.
func (c *Client) Talk(ctx context.Context, host string) (io.ReadWriteCloser, error) {
	path := "/v1/talk"
	if host != "" {
		path += "?host=" + url.QueryEscape(host)
	}
	var conn io.ReadWriteCloser
	err := c.patiently(ctx, func(base string) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, base+path, nil)
		if err != nil {
			return err
		}
		req.Header.Set("Connection", "Upgrade")
		req.Header.Set("Upgrade", TalkProtocol)
		resp, err := c.exchange(req)
		if err != nil {
			return err
		}
		var ok bool
		if conn, ok = resp.Body.(io.ReadWriteCloser); !ok {
			return errors.Join(errors.New("the coordinator does not support checkpoints: upgrade it"), resp.Body.Close())
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &talk{conn, context.AfterFunc(ctx, func() { conn.Close() })}, nil
}

type talk struct {
	io.ReadWriteCloser
	unhook func() bool
}

func (t *talk) Close() error {
	t.unhook()
	return t.ReadWriteCloser.Close()
}
