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
	"net/url"
	"time"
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
	block, _ := pem.Decode(keyPEM)
	if block == nil {
		return nil, errors.New("CA key: no PEM block")
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("CA key: %w", err)
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("CA key: type %T cannot sign", key)
	}
	return &Authority{cert: cert, der: cert.Raw, key: signer}, nil
}

// CertificatePEM is what everyone who trusts this authority needs.
func (a *Authority) CertificatePEM() []byte { return encodePEM("CERTIFICATE", a.der) }

// KeyPEM is the authority's private key: whoever has it is everybody.
func (a *Authority) KeyPEM() ([]byte, error) { return encodeKey(a.key) }

// Issue makes a key and a certificate for id, good for both ends of a connection.
func (a *Authority) Issue(id Identity, lifetime time.Duration) (certPEM, keyPEM []byte, err error) {
	if err := id.Validate(); err != nil {
		return nil, nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	if certPEM, err = a.certify(id, key.Public(), lifetime); err != nil {
		return nil, nil, err
	}
	keyPEM, err = encodeKey(key)
	return certPEM, keyPEM, err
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
	id, err := identityOf(cert)
	if err != nil {
		return nil, err
	}
	return a.certify(id, cert.PublicKey, lifetime)
}

func (a *Authority) certify(id Identity, key crypto.PublicKey, lifetime time.Duration) ([]byte, error) {
	template, err := newTemplate(id.Name, lifetime)
	if err != nil {
		return nil, err
	}
	if template.NotAfter.After(a.cert.NotAfter) { // it would be worth nothing from then on
		template.NotAfter = a.cert.NotAfter
	}
	template.URIs = []*url.URL{id.uri()}
	if id.Role == RoleCoordinator {
		template.DNSNames = []string{CoordinatorName}
	}
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key, a.key)
	if err != nil {
		return nil, fmt.Errorf("issuing a certificate for %s: %w", id, err)
	}
	return encodePEM("CERTIFICATE", der), nil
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
	block, _ := pem.Decode(certPEM)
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
