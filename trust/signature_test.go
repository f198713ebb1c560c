package trust

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"net/url"
	"testing"
	"time"
)

// Whatever a file has for a certificate and a signature, only an agent of the cluster passes, and only with what it has signed.
func FuzzVerifier(f *testing.F) {
	// Each process that fuzzes has to come to the same certificates: the keys are fixed, and Ed25519 signs without chance.
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), bytes.Repeat([]byte{1}, 32))
	if err != nil {
		f.Fatal(err)
	}
	ours, theirs := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{2}, 32)), ed25519.NewKeyFromSeed(bytes.Repeat([]byte{3}, 32))
	root := &x509.Certificate{Subject: pkix.Name{CommonName: "authority"}, IsCA: true, BasicConstraintsValid: true}
	certify := func(template *x509.Certificate, public any, by ed25519.PrivateKey) *x509.Certificate {
		template.SerialNumber, template.NotBefore, template.NotAfter = big.NewInt(1), time.Unix(1e9, 0), time.Unix(1e9+3600, 0)
		der, err := x509.CreateCertificate(rand.Reader, template, root, public, by)
		if err != nil {
			f.Fatal(err)
		}
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			f.Fatal(err)
		}
		return cert
	}
	leaf := func(role Role, by ed25519.PrivateKey) *x509.Certificate {
		return certify(&x509.Certificate{URIs: []*url.URL{Identity{Role: role, Name: "host-a"}.uri()}}, key.Public(), by)
	}
	ca, agent := certify(root, ours.Public(), ours), leaf(RoleAgent, ours)
	c := &Credentials{loaded: &loaded{cert: tls.Certificate{Leaf: agent, PrivateKey: key}, pool: x509.NewCertPool()}}
	c.loaded.pool.AddCert(ca)
	signed := []byte("digest")
	genuine, err := c.Signer().Sign(signed)
	if err != nil {
		f.Fatal(err)
	}
	for _, cert := range []*x509.Certificate{agent, ca, leaf(RoleOperator, ours), leaf(RoleAgent, theirs)} {
		f.Add(cert.Raw, signed, genuine)
	}
	f.Fuzz(func(t *testing.T, certificate, digest, signature []byte) {
		verify, err := c.Verifier(certificate, AllowRoles(RoleAgent))
		if err != nil {
			if bytes.Equal(certificate, agent.Raw) {
				t.Error(err)
			}
			return
		}
		if !bytes.Contains(certificate, agent.RawTBSCertificate) {
			t.Errorf("%x passes for an agent's", certificate)
		}
		if err := verify(signed, genuine); err != nil {
			t.Error(err)
		}
		if verify(digest, signature) == nil && !bytes.Equal(digest, signed) {
			t.Errorf("%q passes as signed", digest)
		}
	})
}
