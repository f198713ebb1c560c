package join

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"

	"github.com/pagurus-project/pagurus/internal/textfile"
	"github.com/pagurus-project/pagurus/trust"
)

var tokenPattern = regexp.MustCompile(`\bpagurus-join_(agent|operator|coordinator)_([0-9a-f]{64})_([A-Z2-7]{26,64})\b`)

// A Token lets one host join. The cluster stores the hash of its whole text, so no part can be altered.
type Token struct {
	Role   trust.Role
	CAHash string
	secret string
}

// NewToken generates a token with 128 random bits.
func NewToken(role trust.Role, caHash string) Token { return Token{role, caHash, rand.Text()} }

// ParseToken finds the token in text, which may be a whole join command.
func ParseToken(text []byte) (Token, error) {
	found := tokenPattern.FindAllStringSubmatch(string(textfile.Decode(text)), 2)
	if len(found) != 1 {
		return Token{}, errors.New(`expected one complete join token (pagurus-join_...), as printed by "migratectl init" or "migratectl join-token"`)
	}
	return Token{trust.Role(found[0][1]), found[0][2], found[0][3]}, nil
}

// Text returns the token, including its secret.
func (t Token) Text() string { return fmt.Sprintf("pagurus-join_%s_%s_%s", t.Role, t.CAHash, t.secret) }

// Pins reports whether a PEM file contains the token's CA.
func (t Token) Pins(caPEM []byte) bool {
	for block, rest := pem.Decode(textfile.Decode(caPEM)); block != nil; block, rest = pem.Decode(rest) {
		if Hash(block.Bytes) == t.CAHash {
			return true
		}
	}
	return false
}

// Hash returns the SHA-256 of data in hex.
func Hash(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }
