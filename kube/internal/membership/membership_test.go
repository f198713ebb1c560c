package membership

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"slices"
	"strings"
	"testing"

	certificatesv1 "k8s.io/api/certificates/v1"

	"github.com/pagurus-project/pagurus/trust"
)

func TestClaims(t *testing.T) {
	const account = "system:serviceaccount:ns:pagurus-node"
	key, _, err := trust.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		user, node, role string
		want             bool
	}{
		{account, "b", "agent", true},
		{account, "a", "coordinator", true},
		{account, "b", "coordinator", false},
		{account, "a", "operator", false},
		{account, "", "agent", false},
		{"system:serviceaccount:other:pagurus-node", "a", "agent", false},
	} {
		der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: test.role}}, key)
		if err != nil {
			t.Fatal(err)
		}
		spec := &certificatesv1.CertificateSigningRequestSpec{
			Username: test.user, Extra: map[string]certificatesv1.ExtraValue{boundNodeKey: strings.Fields(test.node)}, Request: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}),
		}
		claims, err := claimsOf(spec, "ns", &Cluster{Coordinators: []Coordinator{{Node: "a"}}})
		if (err == nil) != test.want || test.want && claims.Identity != (trust.Identity{Role: trust.Role(test.role), Name: test.node}) {
			t.Errorf("%+v: got %v, %v", test, claims.Identity, err)
		}
	}
}

func TestChoose(t *testing.T) {
	list := func(names string) (all []Coordinator) {
		for _, name := range names {
			all = append(all, Coordinator{Node: string(name)})
		}
		return all
	}
	for _, test := range []struct{ current, nodes, want string }{{"b", "ab", "b"}, {"b", "abcd", "bac"}, {"abc", "dbc", "bcd"}, {"abc", "bc", "bc"}} {
		exists := make(map[string]bool)
		for _, name := range test.nodes {
			exists[string(name)] = true
		}
		if got := choose(list(test.current), exists, list(test.nodes)); !slices.Equal(got, list(test.want)) {
			t.Errorf("%+v: got %v", test, got)
		}
	}
}
