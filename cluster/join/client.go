package join

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"time"

	"github.com/pagurus-project/pagurus/trust"
)

// ErrRefused means that repeating the request cannot succeed.
var ErrRefused = errors.New("refused")

// A Client talks to a coordinator of the cluster that a token names.
type Client struct {
	CA    []byte     // in PEM
	Local netip.Addr // this host's address on the route to the coordinator

	address  string
	token    Token
	retryFor time.Duration
	config   *tls.Config
}

// Dial verifies the cluster at address (host:port). Requests are repeated for retryFor while it is unavailable.
func Dial(ctx context.Context, address string, token Token, retryFor time.Duration) (*Client, error) {
	c := &Client{address: address, token: token, retryFor: retryFor}
	c.config = &tls.Config{MinVersion: tls.VersionTLS13, InsecureSkipVerify: true} // the hash authenticates this response
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		c.Local = info.Conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
	}}
	der, err := c.call(httptrace.WithClientTrace(ctx, trace), http.MethodGet, PathCA, nil)
	if err != nil {
		return nil, fmt.Errorf("%w; check that %s is a coordinator's token_port (7414 by default), and run \"migratectl doctor\" there for the firewall commands", err, address)
	}
	if Hash(der) != token.CAHash {
		return nil, fmt.Errorf("%w: the token is for another cluster: its CA hash is %.12s, but %s has %.12s; check the address, or run \"migratectl join-token\" there",
			ErrRefused, token.CAHash, address, Hash(der))
	}
	c.CA = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	c.config = &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: x509.NewCertPool(), ServerName: trust.CoordinatorName}
	c.config.RootCAs.AppendCertsFromPEM(c.CA)
	return c, nil
}

// Enroll redeems the token. It can be repeated with the same arguments.
func (c *Client) Enroll(ctx context.Context, name string, address netip.Addr, keys map[trust.Role]crypto.Signer) (resp Response, err error) {
	req := Request{Token: c.token.Text(), Name: name, Address: address, CSRs: map[trust.Role][]byte{}}
	for role, key := range keys {
		if req.CSRs[role], err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key); err != nil {
			return resp, err
		}
	}
	body, err := json.Marshal(req)
	if err == nil {
		body, err = c.call(ctx, http.MethodPost, PathEnroll, body)
	}
	if err == nil {
		err = json.Unmarshal(body, &resp)
	}
	return resp, err
}

// CheckRevocation returns [trust.ErrRevoked] if the cluster has revoked a certificate.
func (c *Client) CheckRevocation(ctx context.Context, certPEM []byte) error {
	_, err := c.call(ctx, http.MethodPost, PathVerify, certPEM)
	return err
}

func (c *Client) call(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	for deadline := time.Now().Add(c.retryFor); ; {
		content, err := c.attempt(ctx, method, path, body)
		if err == nil || errors.Is(err, ErrRefused) || errors.Is(err, trust.ErrRevoked) || time.Now().After(deadline) {
			return content, err
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(500 * time.Millisecond):
		}
	}
}

func (c *Client) attempt(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // the server's limit for unauthenticated clients
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, "https://"+c.address+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := (&http.Transport{TLSClientConfig: c.config, DisableKeepAlives: true}).RoundTrip(req)
	if _, untrusted := errors.AsType[*tls.CertificateVerificationError](err); untrusted {
		return nil, fmt.Errorf("%w: cannot verify the coordinator at %s: %w; check the address and this host's clock", ErrRefused, c.address, err)
	} else if err != nil {
		return nil, fmt.Errorf("connecting to %s: %w", c.address, err)
	}
	defer resp.Body.Close()
	content, err := io.ReadAll(io.LimitReader(resp.Body, MaxBytes))
	switch {
	case err != nil || resp.StatusCode == http.StatusOK:
		return content, err
	case c.CA == nil: // do not print an unverified server's text
		return nil, fmt.Errorf("%w: the server does not support joining (HTTP status %d)", ErrRefused, resp.StatusCode)
	case resp.StatusCode == http.StatusGone:
		return nil, trust.ErrRevoked
	case resp.StatusCode == http.StatusServiceUnavailable:
		return nil, errors.New(string(bytes.TrimSpace(content)))
	}
	return nil, fmt.Errorf("%w: %s", ErrRefused, bytes.TrimSpace(content))
}
