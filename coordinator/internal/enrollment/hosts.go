package enrollment

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/cluster/logline"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// A host is what the log stores about an enrolled host.
type host struct {
	// Key is the hash of the agent's public key. Its holder can join again under the same name.
	Key string `json:"key,omitempty"`
	// Issued is the latest issue time of its certificates. A revocation covers it even if clocks differ.
	Issued int64 `json:"issued"`
}

// Join implements the gRPC service.
func (s *Service) Join(ctx context.Context, req *migratev1.JoinRequest) (*migratev1.JoinResponse, error) {
	if err := s.requireCoordinator(ctx); err != nil {
		return nil, err
	}
	return onLeader(ctx, s, req, s.admit, migratev1.EnrollmentClient.Join)
}

func (s *Service) admit(ctx context.Context, message *migratev1.JoinRequest) (*migratev1.JoinResponse, error) {
	var req join.Request
	if err := json.Unmarshal(message.GetDocument(), &req); err != nil {
		return nil, refuse("invalid join request: %.200s", err)
	}
	t, err := s.findToken(req.Token) // first, so that unauthenticated requests cost little
	if err != nil {
		return nil, err
	}
	claims, keys, err := requestedClaims(req, t.Role)
	if err != nil {
		return nil, refuse("%.300s", err)
	}
	resp := join.Response{GossipKey: s.config.GossipKey}
	if resp.Certificates, err = s.redeem(ctx, req, claims, keys); err != nil {
		return nil, err
	}
	s.config.Audit.Info("join", logline.KeyHost, req.Name, logline.KeyAddress, req.Address, "role", t.Role, "join_token", t.ID, "by", t.By)
	for _, m := range s.config.Group.Members() {
		if m.Role == trust.RoleCoordinator {
			resp.Seeds = append(resp.Seeds, m.Address.String())
		}
	}
	document, err := json.Marshal(resp)
	return &migratev1.JoinResponse{Document: document}, err
}

// requestedClaims returns the certificates to issue and the hashes of their keys, the agent's first.
func requestedClaims(req join.Request, granted trust.Role) (all []trust.Claims, keys []string, err error) {
	for _, role := range join.Roles(granted) {
		csr, err := x509.ParseCertificateRequest(req.CSRs[role])
		if err != nil || csr.PublicKeyAlgorithm != x509.ECDSA || csr.CheckSignature() != nil {
			return nil, nil, fmt.Errorf("the %s certificate needs a request that is signed with an ECDSA key", role)
		}
		claims := trust.Claims{Identity: trust.Identity{Role: role, Name: req.Name}, Key: csr.PublicKey}
		if role == trust.RoleCoordinator {
			claims.Addresses = []netip.Addr{req.Address}
		}
		all, keys = append(all, claims), append(keys, join.Hash(csr.RawSubjectPublicKeyInfo))
	}
	return all, keys, join.CheckHost(req.Name, req.Address)
}

// redeem signs before it writes, so that an unavailable issuer does not use up the token.
func (s *Service) redeem(ctx context.Context, req join.Request, claims []trust.Claims, keys []string) (map[trust.Role][]byte, error) {
	i, err := s.findIssuer(ctx)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	t, err := s.findToken(req.Token)
	if err != nil {
		return nil, err
	}
	digest := join.Hash(fmt.Appendln(nil, req.Name, req.Address, keys))
	if t.UsedBy != "" && t.Request != digest {
		return nil, refuse("the join token was already used by %s; %s", t.UsedBy, newTokenHint)
	}
	h, _ := s.hosts.Find(req.Name)
	if taken, ok := s.FindHost(req.Name); ok && h.Key != keys[0] {
		return nil, refuse(`the cluster already has a host named %s; choose another name with --name, or first run "migratectl hosts rm %[1]s" on a coordinator`, taken)
	}
	h = host{Key: keys[0], Issued: max(time.Now().Unix(), h.Issued, s.applyRevocations()[req.Name]+1)}
	certificates := map[trust.Role][]byte{}
	for _, c := range claims {
		if certificates[c.Identity.Role], err = i.sign(ctx, c, h.Issued); err != nil {
			return nil, err
		}
	}
	t.UsedBy, t.Request = req.Name, digest
	if err := s.tokens.Put(ctx, t.ID, t); err != nil {
		return nil, err
	}
	return certificates, s.hosts.Put(ctx, req.Name, h)
}

// FindHost returns the name of a member or enrolled host that matches in any case. An exact match wins.
func (s *Service) FindHost(name string) (string, bool) {
	names := s.hosts.Names()
	for _, m := range s.config.Group.Members() {
		names = append(names, m.Name)
	}
	for _, server := range s.config.Log.Servers() {
		names = append(names, server.Name)
	}
	at := slices.IndexFunc(names, func(n string) bool { return strings.EqualFold(n, name) })
	if at >= 0 && !slices.Contains(names, name) {
		name = names[at]
	}
	return name, at >= 0
}
