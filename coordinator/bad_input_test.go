package coordinator_test

// Bad requests are made of the served OpenAPI document, so that a new route gets them by itself. They begin as one that is right for all
// that the document says: what is required, and what has an example.

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/trust"
)

// The parts of OpenAPI 3.1 that tell what a request may be.
type (
	description struct {
		Paths      map[string]map[string]*operation
		Components struct{ Schemas map[string]*schema }
	}
	operation struct {
		Parameters []struct {
			Name, In string
			Schema   *schema
		}
		RequestBody *struct {
			MaxBytes int `json:"x-max-bytes"`
			Content  map[string]struct{ Schema *schema }
		}
	}
	schema struct {
		Ref                      string `json:"$ref"`
		Type                     any    // one, or one and null
		Properties               map[string]*schema
		AdditionalProperties     json.RawMessage
		Required                 []string
		Items                    *schema
		Enum, Examples           []any
		Minimum, Maximum         *float64
		MaxLength                int
		Pattern, ContentEncoding string
	}
)

// nobody is the name of nothing.
const nobody = "nobody"

// resolve follows a reference, and tells the type.
func (d *description) resolve(s *schema) (*schema, string) {
	if s.Ref != "" {
		s = d.Components.Schemas[path.Base(s.Ref)]
	}
	if types, ok := s.Type.([]any); ok {
		return s, types[0].(string)
	}
	return s, s.Type.(string)
}

// right is a value that fits a schema.
func (d *description) right(s *schema) any {
	s, kind := d.resolve(s)
	if given := slices.Concat(s.Examples, s.Enum); len(given) > 0 {
		return given[0]
	}
	if s.ContentEncoding != "" {
		return []byte(nobody)
	}
	if kind != "object" {
		return map[string]any{"string": nobody, "integer": 1, "number": 1, "boolean": false, "array": []any{}}[kind]
	}
	object := make(map[string]any)
	for name, property := range s.Properties {
		if slices.Contains(s.Required, name) || len(property.Examples) > 0 {
			object[name] = d.right(property)
		}
	}
	return object
}

// A fault is a value with one thing wrong, and the name that the answer has to call that by.
type fault struct {
	what, name string
	value      any
}

// beyond are those of the right type.
func beyond(s *schema, kind, name string) (all []fault) {
	add := func(is bool, what string, value func() any) {
		if is {
			all = append(all, fault{what, name, value()})
		}
	}
	add(s.Minimum != nil, "too small", func() any { return *s.Minimum - 1 })
	add(s.Maximum != nil, "too large", func() any { return *s.Maximum + 1 })
	add(kind == "integer", "a fraction", func() any { return 1.5 })
	add(kind == "integer", "more than 64 bits", func() any { return 1e20 })
	add(s.MaxLength > 0, "too long", func() any { return strings.Repeat("a", s.MaxLength+1) })
	add(len(s.Enum) > 0 || s.Pattern != "", "none of its values", func() any { return "!" })
	return all
}

// faults are all of them, at any depth.
func (d *description) faults(s *schema, name string) []fault {
	s, kind := d.resolve(s)
	all := append(beyond(s, kind, name), fault{"of another type", name, map[bool]any{true: 7, false: "seven"}[kind == "string"]})
	within := func(place string, of *schema, name string, put func(any) any) {
		for _, f := range d.faults(of, name) {
			all = append(all, fault{place + " " + f.what, f.name, put(f.value)})
		}
	}
	with := func(key string) func(any) any {
		return func(value any) any {
			object := maps.Clone(d.right(s).(map[string]any))
			object[key] = value
			return object
		}
	}
	for _, key := range slices.Sorted(maps.Keys(s.Properties)) {
		within(key, s.Properties[key], key, with(key))
	}
	for _, key := range s.Required {
		object := maps.Clone(d.right(s).(map[string]any))
		delete(object, key)
		all = append(all, fault{key + " missing", key, object})
	}
	if values := new(schema); kind == "object" && json.Unmarshal(s.AdditionalProperties, values) == nil {
		within("a value", values, name, with("key"))
	} else if kind == "object" {
		all = append(all, fault{"with an unknown field", "colour", with("colour")("red")})
	} else if kind == "array" {
		within("an item", s.Items, name, func(item any) any { return []any{item} })
	}
	return all
}

// An attempt is a request; its values are by where they go: path, query or header.
type attempt struct {
	method, path, body string
	values             map[[2]string]string
}

func (a attempt) with(in, name string, value any) attempt {
	a.values = maps.Clone(a.values)
	a.values[[2]string{in, name}] = strings.Trim(jsonOf(value), `"`)
	return a
}

func (a attempt) saying(body string) attempt {
	a.body = body
	return a
}

func jsonOf(value any) string {
	text, _ := json.Marshal(value)
	return string(text)
}

// An asker is somebody at a port.
type asker struct {
	base, secret string
	transport    *http.Transport
}

// refuses makes an attempt, which has to be answered with a problem of one of some statuses that says something.
func (who asker) refuses(t *testing.T, what string, a attempt, says string, statuses ...int) {
	t.Helper()
	target, query, header := a.path, url.Values{}, http.Header{"Content-Type": {"application/json"}}
	for key, value := range a.values {
		switch in, name := key[0], key[1]; in {
		case "path":
			target = strings.Replace(target, "{"+name+"}", url.PathEscape(value), 1)
		case "query":
			query.Set(name, value)
		default:
			header.Set(name, value)
		}
	}
	req, err := http.NewRequestWithContext(t.Context(), a.method, who.base+target+"?"+query.Encode(), strings.NewReader(a.body))
	must(t, err)
	if req.Header = header; who.secret != "" {
		header.Set("Authorization", "Bearer "+who.secret)
	}
	resp, err := who.transport.RoundTrip(req)
	must(t, err)
	defer resp.Body.Close()
	if kind := resp.Header.Get("Content-Type"); kind != "application/problem+json" {
		t.Errorf("%s: answered %s with %s", what, resp.Status, kind)
		return
	}
	content, err := io.ReadAll(resp.Body)
	must(t, err)
	var problem api.Error
	must(t, json.Unmarshal(content, &problem))
	code := map[int]string{401: api.CodeUnauthorized, 403: api.CodeForbidden, 404: api.CodeNotFound}[resp.StatusCode]
	if code == "" {
		code = api.CodeInvalid
	}
	helps := strings.Contains(problem.Error(), says) && len(strings.Fields(problem.Error())) >= 3 && len(content) < 1000
	if !slices.Contains(statuses, resp.StatusCode) || problem.Status != resp.StatusCode || problem.Code != code || !helps {
		t.Errorf("%s: answered %.1000s, and not %v with a short sentence that has %q", what, content, statuses, says)
	}
}

func TestBadInputOnEveryRoute(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := clustertest.Start(t, 1)
	var d description
	_, served := get(t, c, "one", "eve", "/openapi.json")
	must(t, json.Unmarshal([]byte(served), &d))
	if len(d.Paths) < 20 {
		t.Fatalf("the document has %d paths", len(d.Paths))
	}
	certified := func(role trust.Role, name string) asker {
		transport := &http.Transport{TLSClientConfig: c.CA.Credentials(t, role, name).Client(trust.AllowRoles(trust.RoleCoordinator))}
		t.Cleanup(transport.CloseIdleConnections)
		return asker{base: fmt.Sprintf("https://127.0.0.1:%d", c.Config("one").HTTPPort), transport: transport}
	}
	bearing := func(secret string) asker {
		return asker{"https://" + c.TokenAddress("one"), secret, &http.Transport{TLSClientConfig: c.BearerTLS(), DisableKeepAlives: true}}
	}
	var (
		operator, viewer, agent = certified(trust.RoleOperator, "anna"), certified(trust.RoleViewer, "eve"), certified(trust.RoleAgent, "host-a")
		elsewhere               = certified(trust.RoleOperator, "otto?host=elsewhere")
		stranger, forger        = bearing(""), bearing("pagurus_anna_GUESS")
		onlooker                = bearing(issue(t, c, "eve", api.TokenRequest{Role: trust.RoleViewer}))
	)
	// The client waits until the server is sure of that.
	if _, err := c.Operator().Host(t.Context(), nobody); code(err) != api.CodeNotFound {
		t.Fatal(err)
	}
	for what, err := range map[string]error{
		"a drain's destination":       second(c.Operator().Drain(t.Context(), "host-a", api.DrainRequest{To: []string{"host-b", nobody}})),
		"the migration of deliveries": second(c.Operator().Deliveries(t.Context(), nobody, "", 1)),
	} {
		if code(err) != api.CodeNotFound || !strings.Contains(err.Error(), nobody) {
			t.Errorf("%s is unknown: %v", what, err)
		}
	}
	for route, operations := range d.Paths {
		for method, o := range operations {
			right := attempt{method: strings.ToUpper(method), path: route, values: map[[2]string]string{}}
			t.Run(right.method+strings.ReplaceAll(route, "/", " "), func(t *testing.T) {
				var body *schema
				if o.RequestBody != nil {
					body = o.RequestBody.Content["application/json"].Schema
					right.body = jsonOf(d.right(body))
				}
				named := ""
				for _, p := range o.Parameters {
					if value := d.right(p.Schema); p.In == "path" || len(p.Schema.Examples) > 0 {
						if right = right.with(p.In, p.Name, value); p.In == "path" && len(p.Schema.Enum) == 0 {
							named = fmt.Sprint(value)
						}
					}
				}

				for _, p := range o.Parameters {
					s, kind := d.resolve(p.Schema)
					for _, f := range beyond(s, kind, p.Name) {
						operator.refuses(t, p.Name+" "+f.what, right.with(p.In, p.Name, f.value), p.Name, 422)
					}
					if kind != "string" && kind != "array" {
						operator.refuses(t, p.Name+" of another type", right.with(p.In, p.Name, "seven"), p.Name, 422)
					}
				}
				operator.refuses(t, "an unknown parameter", right.with("query", "colour", "red"), "colour", 422)
				if body != nil {
					for _, f := range d.faults(body, "") {
						operator.refuses(t, "the body: "+f.what, right.saying(jsonOf(f.value)), f.name, 422)
					}
					operator.refuses(t, "no body", right.saying(""), "body is required", 400)
					operator.refuses(t, "no JSON", right.saying("{"), "JSON", 400)
					operator.refuses(t, "a form", right.with("header", "Content-Type", "text/plain"), "text/plain", 415)
					operator.refuses(t, "oversized", right.saying(right.body+strings.Repeat(" ", o.RequestBody.MaxBytes)), "too large", 413)
				}
				if makesIt := right.method == http.MethodPut && strings.HasSuffix(route, "/{name}"); named != "" && !makesIt {
					operator.refuses(t, "an unknown id", right, named, 404)
				}
				patch := right
				patch.method = http.MethodPatch
				operator.refuses(t, "another method", patch, right.method, 405)

				stranger.refuses(t, "without a token", right, "Authorization: Bearer", 401)
				forger.refuses(t, "with a wrong token", right, "token issue", 401)
				if right.method != http.MethodGet {
					viewer.refuses(t, "by a viewer", right, "operator certificate", 403)
					onlooker.refuses(t, "by a viewer's token", right, "operator token", 403)
					agent.refuses(t, "by an agent", right, "operator certificate", 403)
					elsewhere.refuses(t, "by an operator of other hosts", right, "", 403, 404)
				}
			})
		}
	}
}
