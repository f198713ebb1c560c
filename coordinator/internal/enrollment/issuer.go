package enrollment

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/cluster/member"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// issuerTimeout bounds one call to an issuer.
const issuerTimeout = 10 * time.Second

// ErrNoIssuer means that no certificate can be issued at present.
var ErrNoIssuer = errors.New(`no reachable coordinator has both ca_key_file and token_port: start the one that ran "migratectl init", or use "migratectl tls issue" if the CA is offline`)

// DescribeIssuer implements the gRPC service.
func (s *Service) DescribeIssuer(ctx context.Context, _ *migratev1.DescribeIssuerRequest) (*migratev1.DescribeIssuerResponse, error) {
	if err := s.requireCoordinator(ctx); err != nil {
		return nil, err
	}
	if s.config.Authority == nil {
		return nil, status.Error(codes.FailedPrecondition, "this coordinator has no CA key")
	}
	ca, _ := pem.Decode(s.config.Authority.CertificatePEM())
	resp := &migratev1.DescribeIssuerResponse{CaHash: join.Hash(ca.Bytes)}
	if s.config.JoinAddress.Port() != 0 {
		resp.JoinAddress = s.config.JoinAddress.String()
	}
	return resp, nil
}

// Sign implements the gRPC service.
func (s *Service) Sign(ctx context.Context, req *migratev1.SignRequest) (*migratev1.SignResponse, error) {
	if _, err := s.DescribeIssuer(ctx, nil); err != nil {
		return nil, err
	}
	caller, _ := s.config.Caller(ctx)
	if leader, _ := s.config.Log.Leader(); caller.Name != leader {
		return nil, status.Errorf(codes.Unavailable, "%s is not the leader", caller.Name)
	}
	id, idErr := trust.ParseIdentity(req.GetIdentity())
	key, keyErr := x509.ParsePKIXPublicKey(req.GetPublicKey())
	if err := cmp.Or(idErr, keyErr); err != nil {
		return nil, refuse("%v", err)
	}
	issued := time.Unix(req.GetIssued(), 0)
	claims := trust.Claims{Identity: id, Key: key, Issued: issued, Expires: issued.Add(join.CertificateLifetime), Enrolled: true}
	for _, text := range req.GetAddresses() {
		address, err := netip.ParseAddr(text)
		if err != nil {
			return nil, refuse("%v", err)
		}
		claims.Addresses = append(claims.Addresses, address)
	}
	cert, err := s.config.Authority.Sign(claims)
	if err != nil {
		return nil, refuse("%v", err)
	}
	s.config.Audit.Info("certificate", "who", caller.String(), "for", id.String(), "key", join.Hash(req.GetPublicKey()), "expires", claims.Expires)
	return &migratev1.SignResponse{Certificate: cert}, nil
}

// An issuer is a coordinator that has the CA key.
type issuer struct {
	*migratev1.DescribeIssuerResponse
	client migratev1.EnrollmentClient
}

func (s *Service) issuerAt(ctx context.Context, name string) (i issuer, err error) {
	ctx, cancel := context.WithTimeout(ctx, issuerTimeout)
	defer cancel()
	if i.client, err = s.coordinator(name); err == nil {
		i.DescribeIssuerResponse, err = i.client.DescribeIssuer(ctx, &migratev1.DescribeIssuerRequest{})
	}
	return i, err
}

// IsIssuer reports whether a host's coordinator responds and has the CA key.
func (s *Service) IsIssuer(ctx context.Context, name string) bool {
	_, err := s.issuerAt(ctx, name)
	return err == nil
}

func (s *Service) findIssuer(ctx context.Context) (issuer, error) {
	failure := ErrNoIssuer
	for _, m := range s.config.Group.Members() {
		if m.Role == trust.RoleCoordinator && m.Status == member.Alive {
			i, err := s.issuerAt(ctx, m.Name)
			if err == nil {
				return i, nil
			}
			if status.Code(err) != codes.FailedPrecondition {
				failure = fmt.Errorf("coordinator %s did not answer (%s); %w", m.Name, status.Convert(err).Message(), failure)
			}
		}
	}
	return issuer{}, failure
}

func (i issuer) sign(ctx context.Context, c trust.Claims, issued int64) ([]byte, error) {
	key, err := x509.MarshalPKIXPublicKey(c.Key)
	if err != nil {
		return nil, refuse("%v", err)
	}
	req := &migratev1.SignRequest{Identity: c.Identity.String(), PublicKey: key, Issued: issued}
	for _, address := range c.Addresses {
		req.Addresses = append(req.Addresses, address.String())
	}
	ctx, cancel := context.WithTimeout(ctx, issuerTimeout)
	defer cancel()
	resp, err := i.client.Sign(ctx, req)
	return resp.GetCertificate(), err
}
