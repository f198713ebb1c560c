package coordinator_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protodelim"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	raftlogv1 "github.com/pagurus-project/pagurus/proto/raftlog/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// Whatever a token's bearer or a stranger asks, the server neither panics nor blames itself, and who has no token gets nothing. There is no
// process, so no hook is ever called.
func FuzzRequests(f *testing.F) {
	for _, seed := range []string{
		`POST /v1/migrations {"pid":7,"from":"host-a","to":"any","key":"k","priority":1,"require":{"a":"b"},"options":{"max_downtime_ns":1,"with_addresses":["10.0.0.1"],"users":[1]}}`,
		`POST /v1/check {"pid":7,"from":"host-a","to":"host-b","options":{"carry_files":"missing","carry_directories":["/a"]}}`,
		`GET /v1/migrations?state=DONE&host=host-a&limit=1&after=m `,
		`POST /v1/migrations/m/fence {"host":"host-a"}`,
		`POST /v1/hosts/host-a/check {"limit":1,"after":1}`,
		`PUT /v1/hosts/host-a/labels {"labels":{"a":"b"}}`,
		`POST /v1/addresses {"address":"10.0.0.100/24","host":"host-a"}`,
		`DELETE /v1/addresses/10.0.0.100 `,
		`PUT /v1/policies/p {"match":{"command":"a|b","users":[1]},"hours":"22:00-06:00","parallel":1}`,
		`PUT /v1/limits {"cluster":1,"bandwidth_bytes":1000}`,
		`PUT /v1/drains/host-b {"max_parallel":1,"within_ns":1,"to":["host-a"]}`,
		`DELETE /v1/drains/host-b `,
		`PUT /v1/hooks/h {"points":["pre-move"],"url":"http://127.0.0.1:1/","secret":"` + secret + `","timeout_ns":1}`,
		`GET /v1/deliveries?hook=h&limit=1 `,
		`PUT /v1/balancing {"on":false,"cpu_threshold":0.5,"among":{"a":"b"}}`,
	} {
		f.Add(seed, "")
	}
	f.Add("GET /v1/hosts ", "Bearer pagurus_anna_GUESS")
	c := clustertest.Start(f, 1)
	issued, err := c.Operator().IssueToken(f.Context(), "anna", api.TokenRequest{Role: trust.RoleOperator})
	if err != nil {
		f.Fatal(err)
	}
	transport := &http.Transport{TLSClientConfig: c.BearerTLS()}
	f.Cleanup(transport.CloseIdleConnections)
	f.Fuzz(func(t *testing.T, request, authorization string) {
		method, rest, _ := strings.Cut(request, " ")
		target, body, _ := strings.Cut(rest, " ")
		path, query, _ := strings.Cut(target, "?")
		// Not what would end the token or the connection, or is no line of HTTP.
		if strings.Contains(path, "/tokens") || strings.ContainsFunc(query+authorization, func(r rune) bool { return r < ' ' || r == 0x7f }) || len(rest)+len(authorization) > 10_000 {
			return
		}
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond) // streams never end
		defer cancel()
		req, err := http.NewRequestWithContext(ctx, method, "", strings.NewReader(body))
		if err != nil || method == http.MethodConnect || method == http.MethodHead {
			return
		}
		req.URL = &url.URL{Scheme: "https", Host: c.TokenAddress("one"), Path: "/" + strings.TrimLeft(path, "/"), RawQuery: query}
		req.Header.Set("Content-Type", "application/json")
		if req.Header.Set("Authorization", authorization); authorization == "" {
			req.Header.Set("Authorization", "Bearer "+issued.Secret)
		}
		resp, err := transport.RoundTrip(req)
		var answer []byte
		if err == nil {
			answer, err = io.ReadAll(resp.Body)
			err = errors.Join(err, resp.Body.Close())
		}
		var problem api.Error
		switch {
		case ctx.Err() != nil:
		case err != nil:
			t.Errorf("no answer: %v", err)
		case authorization != "" && resp.StatusCode != http.StatusUnauthorized,
			resp.StatusCode == http.StatusInternalServerError,
			resp.StatusCode >= 400 && (json.Unmarshal(answer, &problem) != nil || problem.Code == ""):
			t.Errorf("%s: %s", resp.Status, answer)
		}
	})
}

// Whatever settings a snapshot has: it is refused, or a leader lives with them, and answers.
func FuzzSettings(f *testing.F) {
	kinds := []string{"labels", "drain", "policy", "limits", "hook", "deliveries", "balancing", "member", "receipt", "token"}
	for i, seed := range []string{
		`{"a":"b"}`,
		`{"host":"host-a","state":"running","max_parallel":-1,"to":["x"],"trees":[{"pid":-7,"state":"moving","migration":"m"}]}`,
		`{"name":"host-a","match":{"command":"a"},"hours":"22:00-01:00","parallel":1}`,
		`{"cluster":-1,"outgoing":-1,"bandwidth_bytes":1}`,
		`{"name":"host-a","points":["pre-move"],"program":"p","on_failure":"abort","timeout_ns":1000000}`,
		`{"migration":"host-a","hooks":["h"],"deliveries":[{"hook":"h","point":"post-move","result":"pending"}]}`,
		`{"on":true,"budget":-1,"cpu_threshold":-1,"hold_ns":-1}`,
		`{"name":"host-a","role":"agent"}`,
		`{"name":"r","answer":[]}`,
		`{"name":"t","role":"root"}`,
	} {
		f.Add(uint8(i), seed, false)
		f.Add(uint8(i), seed, true)
	}
	c := clustertest.Start(f, 1)
	c.World.AddProcess("host-a", 7)
	client := c.Operator()
	f.Fuzz(func(t *testing.T, number uint8, value string, twice bool) {
		kind, names := kinds[int(number)%len(kinds)], []string{"host-a"}
		if kind == "limits" || kind == "balancing" {
			names[0] = ""
		}
		if twice {
			names = append(names, "host-b")
		}
		snapshot := snapshotOf(t, kind, value, names...)
		ctx := t.Context()
		_, err := client.RestoreSnapshot(ctx, snapshot)
		for code(err) == api.CodeUnsettled { // what a drain or the balancer of the last input has begun
			_, err = client.RestoreSnapshot(ctx, snapshot)
		}
		if code(err) == api.CodeInvalid {
			return
		}
		for i, err := range []error{
			err, second(client.Hosts(ctx)), second(client.Drains(ctx)), second(client.Policies(ctx)), second(client.Limits(ctx)), second(client.Hooks(ctx)),
			second(client.Deliveries(ctx, "", "", 1000)), second(client.Balancing(ctx)), second(client.Tokens(ctx)), second(client.Metrics(ctx)),
			second(client.Check(ctx, api.CheckRequest{PID: 7, From: "host-a", To: "any"})),
		} {
			if err != nil {
				t.Errorf("request %d: %v", i, err)
			}
		}
	})
}

// snapshotOf is one with settings of a kind that all have the same value.
func snapshotOf(t *testing.T, kind, value string, names ...string) []byte {
	t.Helper()
	var snapshot bytes.Buffer
	must(t, second(protodelim.MarshalTo(&snapshot, &raftlogv1.SnapshotHeader{Version: 1, Settings: uint64(len(names))})))
	for _, name := range names {
		must(t, second(protodelim.MarshalTo(&snapshot, &raftlogv1.Setting{Kind: kind, Name: name, Value: []byte(value)})))
	}
	return snapshot.Bytes()
}
