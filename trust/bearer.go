package trust

import (
	"crypto/tls"
	"fmt"
	"strings"

	"github.com/pagurus-project/pagurus/internal/textfile"
)

// CoordinatorName is a DNS name in the certificates of coordinators and in no others. It is for clients that know nothing of roles,
// as curl: they must not show a token to an agent, which has a certificate of the same authority and often of the same name.
const CoordinatorName = "coordinator.pagurus.internal"

// BearerServer is the TLS configuration of a listener whose clients show no certificate; see [NewBearerGate].
func (c *Credentials) BearerServer() *tls.Config {
	config := c.config(nil)
	config.ClientAuth, config.VerifyConnection = tls.NoClientCert, nil
	return config
}

// BearerClient is the TLS configuration of who shows a token instead of a certificate, to coordinators of the authorities in a PEM file
// and to nobody else.
func BearerClient(ca string) (*tls.Config, error) {
	pool, err := loadPool(ca)
	if err != nil {
		return nil, err
	}
	trusted := &loaded{pool: pool}
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true, // as in Credentials.Client
		VerifyConnection:   func(state tls.ConnectionState) error { return trusted.admit(state, AllowRoles(RoleCoordinator)) },
	}, nil
}

// LoadToken reads one from a file, which must not be everybody's to read.
func LoadToken(path string) (string, error) {
	content, err := textfile.Read(path)
	if err != nil {
		return "", err
	}
	token := strings.TrimSpace(string(content))
	if len(strings.Fields(token)) != 1 {
		return "", fmt.Errorf("%s must contain exactly one token", path)
	}
	return token, mustBePrivate(path)
}
