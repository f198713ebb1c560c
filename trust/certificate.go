package trust

import (
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"time"
)

// enrolledUnit is the organizational unit of certificates that the cluster manages.
const enrolledUnit = "enrolled"

// Claims are the statements that a certificate makes.
type Claims struct {
	Identity Identity
	Key      crypto.PublicKey
	// Addresses let standard TLS clients verify a coordinator. Other roles have none,
	// so that they cannot pass for one.
	Addresses []netip.Addr
	// Issued and Expires have a resolution of one second.
	Issued, Expires time.Time
	// Enrolled marks a certificate from "migratectl init" or "join". It belongs to the
	// host of the same name, which renews it, and is revoked with that host.
	Enrolled bool
}

// ParseClaims reads the first certificate of a PEM file without verifying it.
func ParseClaims(certPEM []byte) (Claims, error) {
	cert, err := parseCertificate(certPEM)
	if err != nil {
		return Claims{}, err
	}
	return claimsOf(cert)
}

// LoadClaims is [ParseClaims] for a path.
func LoadClaims(path string) (Claims, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return Claims{}, err
	}
	claims, err := ParseClaims(content)
	if err != nil {
		return claims, fmt.Errorf("%s: %w", path, err)
	}
	return claims, nil
}

func claimsOf(cert *x509.Certificate) (Claims, error) {
	id, err := identityOf(cert)
	c := Claims{
		Identity: id, Key: cert.PublicKey, Issued: cert.NotBefore.Add(clockSkew), Expires: cert.NotAfter,
		Enrolled: slices.Contains(cert.Subject.OrganizationalUnit, enrolledUnit),
	}
	for _, ip := range cert.IPAddresses {
		if address, ok := netip.AddrFromSlice(ip); ok {
			c.Addresses = append(c.Addresses, address)
		}
	}
	return c, err
}

// RenewAt returns when a third of the lifetime has passed. The rest is the time
// available to replace a lost issuer.
func (c Claims) RenewAt() time.Time { return c.Issued.Add(c.Expires.Sub(c.Issued) / 3) }

// Sign returns a PEM certificate for both ends of a connection. It expires no later than the CA.
func (a *Authority) Sign(c Claims) ([]byte, error) {
	id := c.Identity
	if err := id.Validate(); err != nil {
		return nil, err
	}
	if len(c.Addresses) > 0 && id.Role != RoleCoordinator {
		return nil, fmt.Errorf("only coordinator certificates can have IP addresses, not role %s", id.Role)
	}
	template, err := newTemplate(id.Name, 0)
	if err != nil {
		return nil, err
	}
	template.NotBefore, template.NotAfter = c.Issued.Add(-clockSkew), c.Expires
	if c.Expires.After(a.cert.NotAfter) {
		template.NotAfter = a.cert.NotAfter
	}
	if c.Enrolled {
		// A joining host chooses its name, and curl falls back to the common name: that
		// must never match a server's name or address.
		template.Subject.CommonName = "Pagurus " + string(id.Role)
		template.Subject.OrganizationalUnit = []string{enrolledUnit}
	}
	template.URIs = []*url.URL{id.uri()}
	if id.Role == RoleCoordinator {
		template.DNSNames = []string{CoordinatorName}
	}
	for _, address := range c.Addresses {
		template.IPAddresses = append(template.IPAddresses, address.AsSlice())
	}
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, c.Key, a.key)
	if err != nil {
		return nil, fmt.Errorf("issuing a certificate for %s: %w", id, err)
	}
	return encodePEM("CERTIFICATE", der), nil
}

// Verify returns the claims of a PEM certificate that these credentials would accept from a peer.
func (c *Credentials) Verify(certPEM []byte) (Claims, error) {
	cert, err := parseCertificate(certPEM)
	if err != nil {
		return Claims{}, err
	}
	if err := c.CheckRevocation(cert); err != nil {
		return Claims{}, err
	}
	if _, err := c.current().verify(cert); err != nil {
		return Claims{}, err
	}
	return claimsOf(cert)
}

// Chain returns the certificate in use and the CA certificate that signed it.
func (c *Credentials) Chain() (leaf, ca *x509.Certificate) {
	l := c.current()
	return l.cert.Leaf, l.issuer
}
