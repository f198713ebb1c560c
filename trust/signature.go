package trust

import (
	"cmp"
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
	author, err := ParseAuthor(certificate)
	if err != nil {
		return nil, err
	}
	_, err = issuerOf(author.cert, c.current().pool, author.cert.NotAfter)
	if err = cmp.Or(err, c.CheckRevocation(author.cert)); err == nil {
		err = allow(author.Identity)
	}
	if err != nil {
		return nil, err
	}
	return author.Verify, nil
}

// An Author is the claimed signer of a file.
type Author struct {
	Identity Identity
	cert     *x509.Certificate
}

// ParseAuthor reads a [Signer.Certificate] without verifying it.
func ParseAuthor(certificate []byte) (Author, error) {
	cert, err := x509.ParseCertificate(certificate)
	if err != nil {
		return Author{}, fmt.Errorf("reading the signer's certificate: %w", err)
	}
	id, err := identityOf(cert)
	return Author{id, cert}, err
}

// IssuedBy checks the author's certificate, which may have expired, against the CAs in a PEM file.
func (a Author) IssuedBy(caPath string) error {
	pool, err := loadPool(caPath)
	if err == nil {
		_, err = issuerOf(a.cert, pool, a.cert.NotAfter)
	}
	return err
}

// Verify checks a signature from [Signer.Sign].
func (a Author) Verify(digest, signature []byte) error {
	return a.cert.CheckSignature(x509.ECDSAWithSHA256, signedText(digest), signature)
}
