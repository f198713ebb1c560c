package examine

import (
	"crypto/x509"
	"encoding/pem"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/doctor"
	"github.com/pagurus-project/pagurus/internal/textfile"
	"github.com/pagurus-project/pagurus/trust"
)

// notice is how long before its end a certificate is to be renewed, unless that is more than a third of its life.
const notice = 30 * 24 * time.Hour

// Certificates checks for how long those in some PEM files are valid. Of a file with several, as when one authority replaces
// another, the one counts that lasts longest. Empty paths are passed over.
func Certificates(now time.Time, paths ...string) (checks []doctor.Check) {
	for _, path := range slices.Compact(slices.Sorted(slices.Values(paths))) {
		if path != "" {
			checks = append(checks, certificate(now, path))
		}
	}
	return checks
}

func certificate(now time.Time, path string) doctor.Check {
	const issue = `copy the certificate created by "migratectl tls" to this host`
	rest, err := textfile.Read(path)
	if err != nil {
		return doctor.Certificates.Fail(issue, "%v", err)
	}
	var c *x509.Certificate
	for block, rest := pem.Decode(rest); block != nil; block, rest = pem.Decode(rest) {
		if next, err := x509.ParseCertificate(block.Bytes); err == nil && (c == nil || next.NotAfter.After(c.NotAfter)) {
			c = next
		}
	}
	if c == nil {
		return doctor.Certificates.Fail(issue, "%s contains no certificate", path)
	}
	renew := `run "migratectl tls renew" on the machine with the CA and copy the result here; no restart is needed`
	claims, _ := trust.ParseClaims(rest) // a CA has none
	if claims.Enrolled {
		renew = `start this host's agent and the coordinator that has the CA key; after expiry, repeat "migratectl init", or "migratectl join" with a new token`
	}
	if c.IsCA {
		renew = "create a new CA, add it to ca.pem on all hosts, then reissue all certificates (SECURITY.md)"
	}
	switch end := c.NotAfter.Format(time.DateTime + " MST"); {
	case now.Before(c.NotBefore):
		return doctor.Certificates.Fail("correct the clock on this host or on the issuing machine", "%s is not valid before %s", path, c.NotBefore.Format(time.DateTime+" MST"))
	case now.After(c.NotAfter):
		return doctor.Certificates.Fail(renew, "%s expired on %s", path, end)
	case c.NotAfter.Sub(now) < min(notice, c.NotAfter.Sub(c.NotBefore)/3):
		return doctor.Certificates.Warn(renew, "%s expires on %s", path, end)
	case claims.Enrolled && now.Sub(claims.RenewAt()) > 24*time.Hour:
		return doctor.Certificates.Warn(renew, "%s is overdue for renewal and expires on %s", path, end)
	default:
		return doctor.Certificates.Pass("%s is valid until %s", path, end)
	}
}
