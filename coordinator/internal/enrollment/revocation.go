package enrollment

import (
	"bytes"
	"context"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// A revocation is one entry of [trust.Revocations] as the log stores it.
type revocation struct {
	Host    string `json:"host"`
	Through int64  `json:"through"`
}

// Revoke revokes a host's certificates and the join tokens that it created or used, and frees its name.
func (s *Service) Revoke(name string) error {
	ctx, err := s.config.Leading()
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	h, _ := s.hosts.Find(name)
	if err := s.revocations.Put(ctx, name, revocation{name, max(time.Now().Unix(), h.Issued, s.applyRevocations()[name])}); err != nil {
		return err
	}
	s.applyRevocations()
	s.dropRevoked()
	if err := s.dropTokensLocked(ctx, func(t token) bool { return t.By == name || t.UsedBy == name }); err != nil {
		return err
	}
	return s.hosts.Remove(ctx, name)
}

// WasRemoved reports whether a host of this name was ever removed.
func (s *Service) WasRemoved(name string) bool { return s.revocations.Has(name) }

// FollowRevocations enforces the log's revocations on this coordinator until ctx ends.
func (s *Service) FollowRevocations(ctx context.Context) {
	for tick := time.Tick(time.Second); ; {
		_, changed := s.config.Credentials.Revocations()
		s.applyRevocations()
		select {
		case <-ctx.Done():
			return
		case <-changed:
			s.dropRevoked()
		case <-tick:
		}
	}
}

// applyRevocations merges the log's revocations into the credentials' list, and returns that.
// It can be longer than the log's after a snapshot was restored.
func (s *Service) applyRevocations() trust.Revocations {
	logged := trust.Revocations{}
	for _, r := range s.revocations.All() {
		logged[r.Host] = r.Through
	}
	if err := s.config.Credentials.Revoke(logged); err != nil {
		s.config.Logger.Warn("failed to save revocations", logline.KeyError, err)
	}
	list, _ := s.config.Credentials.Revocations()
	return list
}

func (s *Service) dropRevoked() {
	s.config.Group.DropRevoked()
	s.config.Disconnect()
}

// Sync implements the gRPC service.
func (s *Service) Sync(ctx context.Context, req *migratev1.SyncRequest) (*migratev1.SyncResponse, error) {
	if caller, _ := s.config.Caller(ctx); caller.Role == trust.RoleAgent {
		s.expiries.Store(caller.Name, time.Unix(req.GetExpires(), 0))
	}
	list, _ := s.config.Credentials.Revocations()
	if bytes.Equal(list.Digest(), req.GetRevocationsDigest()) {
		list = nil
	}
	return &migratev1.SyncResponse{Revocations: list}, nil
}
