package enrollment

import (
	"context"
	"time"

	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// renewalBatch is how long a host's renewals share an issue time, which bounds its writes to the log.
const renewalBatch = time.Hour

// Renew implements the gRPC service.
func (s *Service) Renew(ctx context.Context, req *migratev1.RenewRequest) (*migratev1.RenewResponse, error) {
	claims, err := s.config.Credentials.Verify(req.GetCertificate())
	if err != nil {
		return nil, refuse("%.300s", err)
	}
	if !claims.Enrolled {
		return nil, refuse(`%s was issued offline; renew it with "migratectl tls renew"`, claims.Identity)
	}
	if caller, _ := s.config.Caller(ctx); caller.Role != trust.RoleCoordinator && caller.Name != claims.Identity.Name {
		return nil, refuse("%s cannot renew %s", caller, claims.Identity)
	}
	return onLeader(ctx, s, req, func(ctx context.Context, _ *migratev1.RenewRequest) (*migratev1.RenewResponse, error) {
		i, err := s.findIssuer(ctx)
		if err != nil {
			return nil, err
		}
		issued, err := s.recordRenewal(ctx, claims)
		if err != nil {
			return nil, err
		}
		cert, err := i.sign(ctx, claims, issued)
		return &migratev1.RenewResponse{Certificate: cert}, err
	}, migratev1.EnrollmentClient.Renew)
}

// recordRenewal returns an issue time that any later revocation of the host will cover.
func (s *Service) recordRenewal(ctx context.Context, claims trust.Claims) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.applyRevocations().Check(claims); err != nil {
		return 0, refuse("%v", err)
	}
	h, _ := s.hosts.Find(claims.Identity.Name)
	if time.Since(time.Unix(h.Issued, 0)) < renewalBatch && h.Issued >= claims.Issued.Unix() {
		return h.Issued, nil
	}
	h.Issued = max(time.Now().Unix(), claims.Issued.Unix())
	return h.Issued, s.hosts.Put(ctx, claims.Identity.Name, h)
}

// Expiries returns when the certificates of the CA (role "authority"), this coordinator and the agents expire.
func (s *Service) Expiries() map[trust.Identity]time.Time {
	leaf, ca := s.config.Credentials.Chain()
	all := map[trust.Identity]time.Time{s.config.Credentials.Self(): leaf.NotAfter, {Role: "authority", Name: ca.Subject.CommonName}: ca.NotAfter}
	for _, m := range s.config.Group.Members() {
		if expires, ok := s.expiries.Load(m.Name); ok && m.Role == trust.RoleAgent {
			all[trust.Identity{Role: m.Role, Name: m.Name}] = expires.(time.Time)
		}
	}
	return all
}
