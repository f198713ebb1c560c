package coordinator

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/trust"
)

// An agent does not get more calls by cancelling those that are still being handled.
func TestCancelledCallsCount(t *testing.T) {
	agent, err := url.Parse(trust.Identity{Role: trust.RoleAgent, Name: "host-a"}.String())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(peer.NewContext(t.Context(), &peer.Peer{
		AuthInfo: credentials.TLSInfo{State: tls.ConnectionState{PeerCertificates: []*x509.Certificate{{URIs: []*url.URL{agent}}}}},
	}))
	cancel()
	limit := limitHandlers()
	for range 2 { // all are given back
		handled := 0
		var handle func(context.Context, any) (any, error)
		handle = func(context.Context, any) (any, error) {
			if handled++; handled > maxAgentCalls {
				return nil, nil
			}
			return limit(ctx, nil, nil, handle)
		}
		if _, err := limit(ctx, nil, nil, handle); handled != maxAgentCalls || status.Code(err) != codes.ResourceExhausted {
			t.Errorf("%d at a time: %v", handled, err)
		}
	}
}
