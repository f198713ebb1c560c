package compat

import (
	"errors"
	"path"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/trust"
)

// The certificates from init and join keep their identities, and those of a removed host stay revoked.
func TestReleasedRevocations(t *testing.T) {
	Gate{
		Files: "enrollment/revoked-hosts",
		Since: Third,
		Check: func(t testing.TB, r Release, name string) {
			c := clustertest.New(t)
			c.AddCoordinators(1, server)
			credentials := c.Config(server).Credentials
			if err := credentials.KeepRevocations(r.TempFile(t, name)); err != nil {
				t.Fatal(err)
			}
			list, _ := credentials.Revocations()
			Preserved(t, name, r.File(t, name), list)
			for file, want := range map[string]error{"host-a/coordinator": nil, "host-a/operator": nil, "host-a/agent": nil, "host-b/agent": trust.ErrRevoked} {
				host, role, _ := strings.Cut(file, "/")
				claims, err := trust.ParseClaims(r.File(t, path.Join("enrollment", file+".pem")))
				if err != nil || !claims.Enrolled || claims.Identity.Name != host || string(claims.Identity.Role) != role {
					t.Errorf("%s has the claims %+v (error: %v)", file, claims, err)
				}
				if err := list.Check(claims); !errors.Is(err, want) {
					t.Errorf("checking %s: got %v, want %v", file, err, want)
				}
			}
		},
		Breaks: []Break{
			{Old: "host-b", New: "agent/host-b", Want: "checking host-b/agent"},
			{Files: "enrollment/host-a/agent.pem", Old: "\nMI", New: "\nAA", Want: "host-a/agent has the claims"},
		},
	}.Run(t)
}
