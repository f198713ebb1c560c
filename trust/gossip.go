package trust

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"

	"github.com/pagurus-project/pagurus/internal/textfile"
)

// GossipKeyBytes is the length of the key that encrypts gossip: AES-256.
const GossipKeyBytes = 32

// NewGossipKey makes the content of a file with one: base64, in a line.
func NewGossipKey() []byte {
	key := make([]byte, GossipKeyBytes)
	_, _ = rand.Read(key) // never fails
	return append(base64.StdEncoding.AppendEncode(nil, key), '\n')
}

// LoadGossipKey reads such a file, which must not be everybody's to read. Who uses the key looks at its length.
func LoadGossipKey(path string) ([]byte, error) {
	if path == "" {
		return nil, errors.New("gossip_key_file is required")
	}
	content, err := textfile.Read(path)
	if err == nil {
		err = mustBePrivate(path)
	}
	if err != nil {
		return nil, fmt.Errorf("reading the gossip key: %w", err)
	}
	key, err := base64.StdEncoding.DecodeString(string(bytes.TrimSpace(content)))
	if err != nil {
		return nil, fmt.Errorf("reading the gossip key: %s: invalid base64: %w", path, err)
	}
	return key, nil
}
