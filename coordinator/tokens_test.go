package coordinator_test

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// issue returns the secret of a new token, when all servers have heard of it.
func issue(t *testing.T, c *clustertest.Cluster, name string, req api.TokenRequest) string {
	t.Helper()
	issued, err := c.Operator().IssueToken(t.Context(), name, req)
	must(t, err)
	for _, server := range c.Running() {
		client := c.Bearer(issued.Secret, server)
		c.Eventually(server+" knows the token", func() bool {
			_, err := client.Status(t.Context())
			return err == nil || strings.Contains(err.Error(), "expired")
		})
	}
	return issued.Secret
}

// request makes one, with headers as pairs of name and value.
func request(t *testing.T, config *tls.Config, method, url, body string, headers ...string) (*http.Response, string, error) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	must(t, err)
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := (&http.Transport{TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return nil, "", err
	}
	defer resp.Body.Close()
	content, err := io.ReadAll(resp.Body)
	return resp, string(content), err
}

// A token from its issue to its revocation, by way of servers that do not lead, and over a change of leaders.
func TestToken(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	c.World.AddProcess("host-a", 7)
	ctx, cancel := context.WithTimeout(t.Context(), 2*clustertest.Patience)
	defer cancel()
	anna := c.Operator()
	secret := issue(t, c, "ci_1", api.TokenRequest{Role: trust.RoleOperator})
	c.Kill(c.Leader())
	bearer := c.Bearer(secret, c.Follower())
	created, err := bearer.Move(ctx, api.MoveRequest{PID: 7, From: "host-a", To: "host-b"})
	must(t, err)
	if r := c.Settle(bearer, created.ID, migrate.StateDone); r.By != "ci_1 (token)" {
		t.Errorf("it was asked for by %q", r.By)
	}
	if _, err := bearer.IssueToken(ctx, "heir", api.TokenRequest{Role: trust.RoleViewer}); code(err) != api.CodeForbidden {
		t.Errorf("it makes another one: %v", err)
	}
	// A proxy drops the headers that Connection names, and the leader would take him for a certificate's holder.
	resp, body, err := request(t, c.BearerTLS(), "PUT", "https://"+c.TokenAddress(c.Follower())+"/v1/tokens/heir", `{"role": "viewer"}`,
		"Authorization", "Bearer "+secret, "Connection", "Authorization", "Content-Type", "application/json")
	if err != nil || resp.StatusCode == http.StatusOK {
		t.Errorf("it makes another one by a header: %s, %v", body, err)
	}
	all, err := anna.Tokens(ctx)
	if err != nil || len(all) != 1 || all[0].By != "anna" || all[0].Expires.Sub(all[0].Created) != api.DefaultTokenLifetime {
		t.Errorf("there are %+v, %v", all, err)
	}

	// Its stream tells of it, and ends with it.
	told, _ := json.Marshal(all)
	var last error
	for e, err := range bearer.Events(ctx, new(uint64)) {
		text, _ := json.Marshal(e)
		if told, last = append(told, text...), err; e.Token != nil {
			_, _ = anna.RevokeToken(ctx, e.Token.Name) // repeated, it finds none
		}
	}
	if code(last) != api.CodeUnauthorized {
		t.Errorf("its stream ends with %v", last)
	}
	if _, err := bearer.Talk(ctx, "host-a"); code(err) != api.CodeUnauthorized {
		t.Errorf("a checkpoint after the revocation: %v", err)
	}
	// A server that has not heard of the revocation passes it on.
	behind := c.CA.Credentials(t, trust.RoleCoordinator, "behind").Client(trust.AllowRoles(trust.RoleCoordinator))
	for method, path := range map[string]string{"GET": "/v1/hosts", "POST": "/v1/talk"} {
		c.Eventually("the leader refuses "+path, func() bool {
			resp, _, err := request(t, behind, method, fmt.Sprintf("https://127.0.0.1:%d%s", c.Config(c.Leader()).HTTPPort, path), "",
				"Pagurus-On-Behalf-Of", "pagurus://operator/ci_1", "Authorization", "Bearer "+secret)
			return err == nil && resp.StatusCode == http.StatusUnauthorized
		})
	}

	// The secret is nowhere, and its hash in the replicated log alone.
	sum := sha256.Sum256([]byte(secret))
	random, hash := secret[len(secret)-26:], base64.StdEncoding.EncodeToString(sum[:])
	if strings.Contains(string(told), random) || strings.Contains(string(told), hash) {
		t.Errorf("told was %s", told)
	}
	var named, hashed bool
	for _, server := range c.Running() {
		c.Kill(server)
		must(t, filepath.WalkDir(c.Config(server).DataDir, func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			content, err := os.ReadFile(path)
			has := func(text string) bool { return strings.Contains(string(content), text) }
			if has(random) || has(hash) && d.Name() == "audit.log" {
				t.Errorf("%s has the secret, or its hash", path)
			}
			named, hashed = named || has(`"who":"pagurus://operator/ci_1","token":"ci_1"`), hashed || has(hash)
			return err
		}))
	}
	if !named || !hashed {
		t.Errorf("an audit log names the token: %t; the replicated one has its hash: %t", named, hashed)
	}
}

func TestWhoHasNoValidToken(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	viewer := api.TokenRequest{Role: trust.RoleViewer}
	replaced, valid := issue(t, c, "eve", viewer), issue(t, c, "eve", viewer)
	expired := issue(t, c, "late", api.TokenRequest{Role: trust.RoleViewer, Lifetime: time.Nanosecond})
	url := "https://" + c.TokenAddress("one") + "/v1/status"
	withCertificate := c.CA.Credentials(t, trust.RoleOperator, "anna").Client(trust.AllowRoles(trust.RoleCoordinator))
	for header, says := range map[string]string{
		"":                      "this port requires a token",
		"Basic " + valid:        "this port requires a token",
		"Bearer x":              "malformed token",
		"Bearer pagurus_":       "malformed token",
		"Bearer pagurus__":      "revoked or replaced",
		"Bearer pagurus_eve_":   "revoked or replaced",
		"Bearer " + valid + "A": "revoked or replaced",
		"Bearer " + replaced:    "revoked or replaced",
		"Bearer " + expired:     "late was valid until",
	} {
		resp, body, err := request(t, withCertificate, "GET", url, "", "Authorization", header)
		must(t, err)
		if resp.StatusCode != http.StatusUnauthorized || resp.Header.Get("WWW-Authenticate") != "Bearer" || !strings.Contains(body, says) {
			t.Errorf("%q: %s %s", header, resp.Status, body)
		}
	}
	resp, body, err := request(t, c.BearerTLS(), "GET", url, "", "Authorization", "Bearer "+valid, "Pagurus-On-Behalf-Of", "pagurus://operator/anna")
	if err != nil || resp.StatusCode != http.StatusForbidden {
		t.Errorf("on behalf of others: %s, %v", body, err)
	}
	if _, body, err := request(t, c.BearerTLS(), "GET", fmt.Sprintf("https://127.0.0.1:%d/v1/status", c.Config("one").HTTPPort), "", "Authorization", "Bearer "+valid); err == nil {
		t.Errorf("the port for certificates answers %s", body)
	}

	// A client that knows nothing of roles.
	ca, err := os.ReadFile(c.CA.Files(t, trust.RoleViewer, "nobody").CA)
	must(t, err)
	plain := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: trust.CoordinatorName}
	plain.RootCAs.AppendCertsFromPEM(ca)
	if resp, body, err := request(t, plain, "GET", url, "", "Authorization", "bearer "+valid); err != nil || resp.StatusCode != http.StatusOK {
		t.Errorf("by the name of all coordinators: %s, %v", body, err)
	}

	// A stream ends when its token expires, if it has not before it could begin.
	ctx, cancel := context.WithTimeout(t.Context(), clustertest.Patience)
	defer cancel()
	for _, err = range c.Bearer(issue(t, c, "brief", api.TokenRequest{Role: trust.RoleViewer, Lifetime: time.Second}), "one").Events(ctx, nil) {
	}
	if code(err) != api.CodeUnauthorized {
		t.Errorf("its stream ends with %v", err)
	}
}
