package httpapi

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/trust"
)

// from is a request on a connection whose other end has shown a certificate.
func from(t *testing.T, id trust.Identity) *http.Request {
	t.Helper()
	u, err := url.Parse(id.String())
	if err != nil {
		t.Fatal(err)
	}
	r := httptest.NewRequest(http.MethodGet, "/v1/hosts", nil)
	r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{URIs: []*url.URL{u}}}}
	return r
}

// Only a coordinator speaks for others, and for no one who could not be.
func FuzzRequester(f *testing.F) {
	for _, seed := range []string{
		"", "pagurus://operator/otto", "operator/otto", "https://operator/otto", "pagurus://operator/otto?x", "pagurus://nobody/x", "%",
	} {
		f.Add(seed, "1000")
	}
	f.Add("pagurus://agent/host-a", "-1")
	f.Fuzz(func(t *testing.T, behalf, uid string) {
		scheme, rest, _ := strings.Cut(behalf, ":")
		for _, role := range []trust.Role{trust.RoleCoordinator, trust.RoleAgent, trust.RoleOperator, trust.RoleViewer} {
			self := trust.Identity{Role: role, Name: "self"}
			r := from(t, self)
			r.Header.Set(onBehalfOf, behalf)
			r.Header.Set(localUser, uid)
			id, _, err := identify(r)
			switch {
			case err != nil:
			case behalf == "" && id == self:
			case role != trust.RoleCoordinator || id.Validate() != nil || id.String() != strings.ToLower(scheme)+":"+rest:
				t.Errorf("%s on behalf of %q is %s", self, behalf, id)
			}
			served := false
			authenticate(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				served = true
				if got := requesterOf(r.Context()); got.Identity != id || got.uid != "" { // who names no host has no user of it
					t.Errorf("%s with a local user %q is %+v", id, uid, got)
				}
			})).ServeHTTP(httptest.NewRecorder(), r)
			if served != (err == nil) {
				t.Errorf("%s on behalf of %q: %v, served %t", self, behalf, err, served)
			}
		}
	})
}
