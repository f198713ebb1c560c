package examine

import (
	"crypto/x509"
	"encoding/pem"
	"os"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/doctor"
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
	const issue = `copy it here from where "migratectl tls" has made it`
	rest, err := os.ReadFile(path)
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
		return doctor.Certificates.Fail(issue, "%s has no certificate", path)
	}
	renew := `"migratectl tls renew" it where the authority is, and copy it here: nothing has to be started again`
	if c.IsCA {
		renew = "make a new authority, add it to ca.pem on all hosts, then issue all certificates anew (SECURITY.md)"
	}
	switch end := c.NotAfter.Format(time.DateTime + " MST"); {
	case now.Before(c.NotBefore):
		return doctor.Certificates.Fail("set the clock, here or where it was issued", "%s is not valid before %s", path, c.NotBefore.Format(time.DateTime+" MST"))
	case now.After(c.NotAfter):
		return doctor.Certificates.Fail(renew, "%s has expired on %s", path, end)
	case c.NotAfter.Sub(now) < min(notice, c.NotAfter.Sub(c.NotBefore)/3):
		return doctor.Certificates.Warn(renew, "%s expires on %s", path, end)
	default:
		return doctor.Certificates.Pass("%s is valid until %s", path, end)
	}
}
