package migratev1

import (
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
)

// NewServer makes a gRPC server for a listener whose connections are [*tls.Conn] after their handshakes, by a configuration that
// has been through ServerTLS. One connection has so many streams: calls that are under way, or whose answers have not been read.
func NewServer(streams uint32, options ...grpc.ServerOption) *grpc.Server {
	// gRPC sets TCP_USER_TIMEOUT on plain connections alone.
	alive := grpc.KeepaliveParams(keepalive.ServerParameters{Time: 20 * time.Second, Timeout: 20 * time.Second})
	return grpc.NewServer(append(options, grpc.Creds(proven{credentials.NewTLS(nil)}), grpc.MaxConcurrentStreams(streams), grpc.MaxHeaderListSize(MaxCallHeaderBytes), alive)...)
}

// ServerTLS has a configuration agree on HTTP/2 (RFC 9113, section 3.2).
func ServerTLS(c *tls.Config) *tls.Config {
	c.NextProtos = []string{"h2"}
	return c
}

type proven struct {
	credentials.TransportCredentials
}

func (proven) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	secured, ok := conn.(*tls.Conn)
	if !ok || !secured.ConnectionState().HandshakeComplete {
		return nil, nil, fmt.Errorf("a %T has not proved who it is", conn)
	}
	return conn, credentials.TLSInfo{State: secured.ConnectionState(), CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}}, nil
}

func (p proven) Clone() credentials.TransportCredentials { return p }
