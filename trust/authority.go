package trust

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"time"

	"github.com/pagurus-project/pagurus/internal/textfile"
)

// Clocks of hosts may differ by this much when a certificate is new.
const clockSkew = 5 * time.Minute

// An Authority issues the certificates of one cluster.
type Authority struct {
	cert *x509.Certificate
	der  []byte
	key  crypto.Signer
}

// NewAuthority makes an authority that is valid for the given time.
func NewAuthority(cluster string, lifetime time.Duration) (*Authority, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template, err := newTemplate("Pagurus "+cluster, lifetime)
	if err != nil {
		return nil, err
	}
	template.IsCA = true
	template.BasicConstraintsValid = true
	template.MaxPathLenZero = true
	template.KeyUsage = x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("creating the CA certificate: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	return &Authority{cert: cert, der: der, key: key}, nil
}

// ParseAuthority reads an authority back from its PEM blocks.
func ParseAuthority(certPEM, keyPEM []byte) (*Authority, error) {
	cert, err := parseCertificate(certPEM)
	if err != nil {
		return nil, fmt.Errorf("CA certificate: %w", err)
	}
	signer, err := parseKey(keyPEM)
	if err != nil {
		return nil, fmt.Errorf("CA key: %w", err)
	}
	return &Authority{cert: cert, der: cert.Raw, key: signer}, nil
}

// CertificatePEM is what everyone who trusts this authority needs.
func (a *Authority) CertificatePEM() []byte { return encodePEM("CERTIFICATE", a.der) }

// KeyPEM is the authority's private key: whoever has it is everybody.
func (a *Authority) KeyPEM() ([]byte, error) { return encodeKey(a.key) }

// Issue makes a key and a certificate for id, good for both ends of a connection.
func (a *Authority) Issue(id Identity, lifetime time.Duration) (certPEM, keyPEM []byte, err error) {
	return a.IssueWithAddresses(id, lifetime)
}

// IssueWithAddresses is Issue for a coordinator that clients verify by IP address.
func (a *Authority) IssueWithAddresses(id Identity, lifetime time.Duration, addresses ...netip.Addr) (certPEM, keyPEM []byte, err error) {
	key, keyPEM, err := NewKey()
	if err != nil {
		return nil, nil, err
	}
	now := time.Now()
	if certPEM, err = a.Sign(Claims{Identity: id, Key: key.Public(), Addresses: addresses, Issued: now, Expires: now.Add(lifetime)}); err != nil {
		return nil, nil, err
	}
	return certPEM, keyPEM, nil
}

// Renew makes another certificate for the identity and the key of one that this authority has issued, valid from now on. So one file
// alone has to be replaced.
func (a *Authority) Renew(certPEM []byte, lifetime time.Duration) ([]byte, error) {
	cert, err := parseCertificate(certPEM)
	if err != nil {
		return nil, err
	}
	if err := cert.CheckSignatureFrom(a.cert); err != nil {
		return nil, fmt.Errorf("the certificate was issued by a different CA: %w", err)
	}
	claims, err := claimsOf(cert)
	if err != nil {
		return nil, err
	}
	claims.Issued = time.Now()
	claims.Expires = claims.Issued.Add(lifetime)
	return a.Sign(claims)
}

// A Description is what a certificate says, whoever has signed it.
type Description struct {
	Identity Identity // zero: it is an authority's own
	Issuer   string
	Expires  time.Time
}

// Describe reads the first certificate of a PEM file.
func Describe(certPEM []byte) (Description, error) {
	cert, err := parseCertificate(certPEM)
	if err != nil {
		return Description{}, err
	}
	d := Description{Issuer: cert.Issuer.CommonName, Expires: cert.NotAfter}
	if !cert.IsCA {
		d.Identity, err = identityOf(cert)
	}
	return d, err
}

func parseCertificate(certPEM []byte) (*x509.Certificate, error) {
	block, _ := pem.Decode(textfile.Decode(certPEM))
	if block == nil || block.Type != "CERTIFICATE" {
		return nil, errors.New("no PEM certificate found")
	}
	return x509.ParseCertificate(block.Bytes)
}

func newTemplate(commonName string, lifetime time.Duration) (*x509.Certificate, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, err
	}
	now := time.Now()
	return &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: commonName},
		NotBefore:    now.Add(-clockSkew),
		NotAfter:     now.Add(lifetime),
	}, nil
}

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func encodeKey(key crypto.Signer) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return encodePEM("PRIVATE KEY", der), nil
}
