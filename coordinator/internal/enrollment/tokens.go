package enrollment

import (
	"cmp"
	"context"
	"crypto/subtle"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/trust"
)

const (
	// keepExpired is how long an expired token is remembered, so that a refusal can give the reason.
	keepExpired  = 24 * time.Hour
	idLength     = 12
	newTokenHint = `run "migratectl join-token" on a coordinator for a new one`
)

// A token is a join token as the log stores it, under the start of its hash.
type token struct {
	api.JoinToken
	Hash string `json:"sha256"`
	// Request is the digest of the request that used the token. Only that request may be repeated.
	Request string `json:"request,omitempty"`
}

// CreateToken stores a new token and returns its secret. by is the name of the operator.
func (s *Service) CreateToken(ctx context.Context, by string, req api.JoinTokenRequest) (api.IssuedJoinToken, error) {
	i, err := s.findIssuer(ctx)
	if err != nil || i.GetJoinAddress() == "" {
		return api.IssuedJoinToken{}, cmp.Or(err, ErrNoIssuer)
	}
	role := cmp.Or(req.Role, trust.RoleAgent)
	secret := join.NewToken(role, i.GetCaHash()).Text()
	t := token{Hash: join.Hash([]byte(secret))}
	t.JoinToken = api.JoinToken{ID: t.Hash[:idLength], Role: role, By: by, Expires: time.Now().UTC().Add(cmp.Or(req.Lifetime, api.DefaultJoinTokenLifetime))}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err = s.dropTokensLocked(ctx, func(t token) bool { return time.Since(t.Expires) > keepExpired }); err == nil {
		err = s.tokens.Put(ctx, t.ID, t)
	}
	return api.IssuedJoinToken{JoinToken: t.JoinToken, Secret: secret, Address: i.GetJoinAddress()}, err
}

// Tokens lists the tokens in order of expiry.
func (s *Service) Tokens() []api.JoinToken {
	all := []api.JoinToken{}
	for _, t := range s.tokens.All() {
		all = append(all, t.JoinToken)
	}
	slices.SortFunc(all, func(a, b api.JoinToken) int { return a.Expires.Compare(b.Expires) })
	return all
}

// Token returns a token by its ID.
func (s *Service) Token(id string) (api.JoinToken, bool) {
	t, ok := s.tokens.Find(id)
	return t.JoinToken, ok
}

// RevokeToken deletes a token. A host that has used it stays in the cluster.
func (s *Service) RevokeToken(ctx context.Context, id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tokens.Remove(ctx, id)
}

func (s *Service) dropTokensLocked(ctx context.Context, drop func(token) bool) error {
	for _, t := range s.tokens.All() {
		if drop(t) {
			if err := s.tokens.Remove(ctx, t.ID); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *Service) findToken(secret string) (token, error) {
	hash := join.Hash([]byte(secret))
	t, _ := s.tokens.Find(hash[:idLength])
	if subtle.ConstantTimeCompare([]byte(t.Hash), []byte(hash)) != 1 {
		return token{}, refuse("the join token is unknown: it is mistyped, revoked or long expired; %s", newTokenHint)
	}
	if !time.Now().Before(t.Expires) {
		return token{}, refuse("the join token expired at %s; %s", t.Expires.Format(time.RFC3339), newTokenHint)
	}
	return t, nil
}
