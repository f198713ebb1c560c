package trust

import (
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
)

// signedText keeps what is signed here from being taken for a handshake's signature (RFC 8446, 4.4.3), and the reverse.
func signedText(digest []byte) []byte { return slices.Concat([]byte("pagurus file\x00"), digest) }

// A Signer vouches for what it writes, by the certificate that credentials had at one moment.
type Signer struct{ loaded *loaded }

// Signer returns one.
func (c *Credentials) Signer() Signer { return Signer{c.current()} }

// Certificate is in DER.
func (s Signer) Certificate() []byte { return s.loaded.cert.Leaf.Raw }

// Sign signs a digest. It takes a key of ECDSA, as an [Authority] issues them.
func (s Signer) Sign(digest []byte) ([]byte, error) {
	key, ok := s.loaded.cert.PrivateKey.(crypto.Signer)
	if !ok || s.loaded.cert.Leaf.PublicKeyAlgorithm != x509.ECDSA {
		return nil, errors.New("signing requires an ECDSA key")
	}
	return crypto.SignMessage(key, rand.Reader, signedText(digest), crypto.SHA256)
}

// Verifier returns what checks the signatures of a certificate's holder, if he is allowed. Files outlive certificates: it is enough
// that it has been valid.
func (c *Credentials) Verifier(certificate []byte, allow func(Identity) error) (func(digest, signature []byte) error, error) {
	leaf, err := x509.ParseCertificate(certificate)
	if err != nil {
		return nil, fmt.Errorf("reading the signer's certificate: %w", err)
	}
	if _, err := leaf.Verify(x509.VerifyOptions{Roots: c.current().pool, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}, CurrentTime: leaf.NotAfter}); err != nil {
		return nil, err
	}
	id, err := identityOf(leaf)
	if err == nil {
		err = allow(id)
	}
	if err != nil {
		return nil, err
	}
	return func(digest, signature []byte) error {
		return leaf.CheckSignature(x509.ECDSAWithSHA256, signedText(digest), signature)
	}, nil
}
