// Package tokens issues bearer tokens, and tells whose one is. A token's secret is "pagurus_NAME_" and 128 bits of chance; the replicated
// log keeps its SHA-256, which is enough for what nobody can guess, and which never leaves this package but in a snapshot.
//
// Reads are of what this server has applied; only the leader can write. All methods may be called from any goroutine.
package tokens

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/coordinator/settings"
)

// prefix lets a scanner find a secret that has got into a repository.
const prefix = "pagurus_"

// Errors of secrets. None of them quotes one.
var (
	ErrMalformed = errors.New("malformed token: tokens start with " + prefix)
	ErrUnknown   = errors.New("the token was revoked or replaced, or belongs to another cluster: issue a new one (migratectl token issue)")
	ErrExpired   = errors.New("the token has expired")
)

// kept is a token as the log has it.
type kept struct {
	api.Token
	Hash []byte `json:"sha256"`
}

// A Store is all tokens.
type Store struct{ table settings.Table[kept] }

// New reads and writes them in a log.
func New(log settings.Log) *Store {
	return &Store{settings.NewTable[kept](log, string(api.EventToken))}
}

func hash(secret string) []byte {
	sum := sha256.Sum256([]byte(secret))
	return sum[:]
}

// Issue writes a token in the place of the one of its name, and returns its secret. An error leaves open whether it was written.
func (s *Store) Issue(ctx context.Context, t api.Token) (secret string, err error) {
	secret = prefix + t.Name + "_" + rand.Text()
	return secret, s.table.Put(ctx, t.Name, kept{t, hash(secret)})
}

// Revoke takes one away, if it is there.
func (s *Store) Revoke(ctx context.Context, name string) error { return s.table.Remove(ctx, name) }

// Verify returns the token of a secret, if it is valid at a time.
func (s *Store) Verify(secret string, now time.Time) (api.Token, error) {
	rest, ours := strings.CutPrefix(secret, prefix)
	end := strings.LastIndexByte(rest, '_')
	if !ours || end < 0 {
		return api.Token{}, ErrMalformed
	}
	k, _ := s.table.Find(rest[:end])
	switch {
	case subtle.ConstantTimeCompare(k.Hash, hash(secret)) != 1:
		return api.Token{}, ErrUnknown
	case !now.Before(k.Expires):
		return api.Token{}, fmt.Errorf("%w: %s was valid until %s; issue a new one (migratectl token issue)", ErrExpired, k.Name, k.Expires.Format(time.RFC3339))
	}
	return k.Token, nil
}

// Find returns one by its name.
func (s *Store) Find(name string) (api.Token, bool) {
	k, ok := s.table.Find(name)
	return k.Token, ok
}

// Of returns the one that a setting is.
func (s *Store) Of(setting replog.Setting) (api.Token, bool) {
	k, ok := s.table.Of(setting)
	return k.Token, ok
}

// All returns them by name.
func (s *Store) All() []api.Token {
	all := []api.Token{}
	for _, k := range s.table.All() {
		all = append(all, k.Token)
	}
	return all
}
