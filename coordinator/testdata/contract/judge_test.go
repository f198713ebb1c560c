package contract

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
)

// patience is how long anything may take that has to happen some time.
const patience = 3 * time.Minute

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !holds(); <-time.After(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("it never came about that: %s", what)
		}
	}
}

// A judge holds each request and each answer against the document, and notes which operations have succeeded.
type judge struct {
	t         *testing.T
	document  *openapi3.T
	routes    []*routers.Route
	succeeded map[*routers.Route]bool
}

func newJudge(t *testing.T) *judge {
	document, err := openapi3.NewLoader().LoadFromFile("openapi.json")
	if err == nil {
		err = document.Validate(t.Context(), openapi3.AllowExtraSiblingFields("patternDescription")) // JSON Schema allows keywords of one's own
	}
	if err != nil || !strings.HasPrefix(document.OpenAPI, "3.1") {
		t.Fatalf("the document is no OpenAPI 3.1: %v", err)
	}
	j := &judge{t: t, document: document, succeeded: map[*routers.Route]bool{}}
	for path, item := range document.Paths.Map() {
		for method, operation := range item.Operations() {
			j.routes = append(j.routes, &routers.Route{Spec: document, Path: path, PathItem: item, Method: method, Operation: operation})
		}
	}
	return j
}

// route finds a request in the document, whose paths are written as the patterns of package http.
func (j *judge) route(req *http.Request) *openapi3filter.RequestValidationInput {
	in := &openapi3filter.RequestValidationInput{Request: req, PathParams: map[string]string{}, Options: &openapi3filter.Options{
		AuthenticationFunc: openapi3filter.NoopAuthenticationFunc, IncludeResponseStatus: true, SkipSettingDefaults: true,
	}}
	mux := http.NewServeMux()
	for _, route := range j.routes {
		mux.HandleFunc(route.Method+" "+route.Path, func(_ http.ResponseWriter, r *http.Request) {
			in.Route = route
			for _, p := range route.Operation.Parameters {
				in.PathParams[p.Value.Name] = r.PathValue(p.Value.Name)
			}
		})
	}
	if mux.ServeHTTP(httptest.NewRecorder(), req); in.Route == nil {
		j.t.Fatalf("the document has no %s %s", req.Method, req.URL)
	}
	return in
}

// A judged is a client's way to a server. As the document tells clients to, it asks again when there is no leader.
type judged struct {
	*judge
	transport http.RoundTripper
}

func (j judged) Do(req *http.Request) (resp *http.Response, err error) {
	in := j.route(req)
	if err := openapi3filter.ValidateRequest(req.Context(), in); err != nil {
		return nil, fmt.Errorf("the request is not as described: %w", err)
	}
	eventually(j.t, "a server leads", func() bool {
		if req.GetBody != nil {
			req.Body, _ = req.GetBody()
		}
		if resp, err = j.transport.RoundTrip(req); err == nil {
			err = j.answer(in, resp)
		}
		return err != nil || resp.StatusCode != http.StatusServiceUnavailable
	})
	return resp, err
}

func (j *judge) answer(in *openapi3filter.RequestValidationInput, resp *http.Response) error {
	described, kind := in.Route.Operation.Responses.Status(resp.StatusCode), resp.Header.Get("Content-Type")
	if resp.StatusCode < 300 {
		if described == nil || kind != "" && described.Value.Content.Get(kind) == nil {
			return fmt.Errorf("%s is answered with %s and %s, which is not described", in.Route.Operation.OperationID, resp.Status, kind)
		}
		j.succeeded[in.Route] = true
	}
	if resp.StatusCode == http.StatusSwitchingProtocols || kind == "text/event-stream" { // which do not end
		return nil
	}
	content, err := io.ReadAll(resp.Body)
	if resp.Body.Close(); err != nil {
		return err
	}
	resp.Body = io.NopCloser(bytes.NewReader(content))
	out := &openapi3filter.ResponseValidationInput{RequestValidationInput: in, Status: resp.StatusCode, Header: resp.Header, Options: in.Options}
	if err := openapi3filter.ValidateResponse(in.Request.Context(), out.SetBodyBytes(content)); err != nil {
		return fmt.Errorf("the answer to %s is not as described: %w\n%s", in.Route.Operation.OperationID, err, content)
	}
	return nil
}

// decode reads JSON that has to fit a schema of the document.
func decode[T any](j *judge, schema string, data []byte) (decoded T) {
	var value any
	check(j.t, json.Unmarshal(data, &value))
	check(j.t, j.document.Components.Schemas[schema].Value.VisitJSON(value, openapi3.EnableJSONSchema2020()))
	check(j.t, json.Unmarshal(data, &decoded))
	return decoded
}

// stream yields the data of server-sent events, decoded.
func stream[T any](j *judge, schema string, resp *http.Response) iter.Seq[T] {
	return func(yield func(T) bool) {
		defer resp.Body.Close()
		lines := bufio.NewScanner(resp.Body)
		lines.Buffer(nil, 16<<20)
		for lines.Scan() {
			if data, ok := bytes.CutPrefix(lines.Bytes(), []byte("data: ")); ok && !yield(decode[T](j, schema, data)) {
				return
			}
		}
		check(j.t, lines.Err())
	}
}

// refusals has each operation answered with a problem, by a server that wants a token.
func (j *judge) refusals(base string, transport http.RoundTripper) {
	for _, route := range j.routes {
		req, err := http.NewRequestWithContext(j.t.Context(), route.Method, base+strings.NewReplacer("{", "", "}", "").Replace(route.Path), nil)
		check(j.t, err)
		resp, err := transport.RoundTrip(req)
		check(j.t, err)
		if err := j.answer(j.route(req), resp); err != nil || resp.StatusCode != http.StatusUnauthorized {
			j.t.Errorf("%s %s without a token: %s, %v", route.Method, route.Path, resp.Status, err)
		}
	}
}

// allCovered fails for each operation that has never succeeded.
func (j *judge) allCovered() {
	for _, route := range j.routes {
		if !j.succeeded[route] {
			j.t.Errorf("%s %s has no contract test: call %s in coordinator/testdata/contract/routes_test.go", route.Method, route.Path, route.Operation.OperationID)
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
