package httpapi

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/danielgtaylor/huma/v2/validation"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/internal/dashboard"
)

// routes are what can be asked: of this server itself, and of the leader.
func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	config := huma.DefaultConfig("Pagurus coordinator", s.Version)
	config.Info.Description = "Live migration of running processes between hosts. Errors are problem+json with a stable code."
	config.DocsPath = ""     // we have our own
	config.CreateHooks = nil // would add $schema to every document
	config.RejectUnknownQueryParameters = true
	config.OnAddOperation = append(config.OnAddOperation, describeRefusals)
	describeSecurity(config.OpenAPI)
	here := humago.New(mux, config)
	s.registerStatus(here)
	s.registerTalk(here)
	s.registerMetrics(here)
	registerIdentity(here)
	mux.HandleFunc("GET "+dashboard.Prefix, dashboard.Serve)
	mux.Handle("GET /docs", docs(here.OpenAPI()))

	leader := http.NewServeMux()
	there := leaderAPI{here, config, humago.NewAdapter(leader, "")}
	s.registerMigrations(there)
	s.registerHosts(there)
	s.registerInventory(there)
	s.registerAddresses(there)
	s.registerServers(there)
	s.registerTokens(there)
	s.registerJoinTokens(there)
	s.registerHostRemoval(there)
	s.registerPaths(there)
	s.registerPods(there)
	s.registerPolicies(there)
	s.registerDrains(there)
	s.registerHooks(there)
	s.registerLoad(there)
	s.registerBalancing(there)
	s.registerEvents(there)
	leader.Handle("/", unknown(mux, leader))
	mux.Handle("/", s.atLeader(leader))
	return mux
}

// unknown answers what none of the routes of some muxes is for.
func unknown(muxes ...*http.ServeMux) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		allowed := slices.DeleteFunc([]string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete}, func(method string) bool {
			return !slices.ContainsFunc(muxes, func(mux *http.ServeMux) bool {
				_, pattern := mux.Handler(&http.Request{Method: method, URL: r.URL})
				return pattern != "/"
			})
		})
		if len(allowed) == 0 {
			writeProblem(w, http.StatusNotFound, api.CodeNotFound, fmt.Sprintf("no such path %.200s: see /docs for the API reference", r.URL.Path))
			return
		}
		w.Header().Set("Allow", strings.Join(allowed, ", "))
		writeProblem(w, http.StatusMethodNotAllowed, api.CodeInvalid, fmt.Sprintf("%.200s supports %s, not %.20s", r.URL.Path, strings.Join(allowed, " or "), r.Method))
	}
}

// describeRefusals says of each request from which size on its body is too large, and that it may be answered with a problem: huma leaves
// that out where the answer is described by hand.
func describeRefusals(description *huma.OpenAPI, o *huma.Operation) {
	if o.RequestBody != nil {
		o.RequestBody.Extensions = map[string]any{"x-max-bytes": o.MaxBodyBytes}
	}
	problem := description.Components.Schemas.Schema(reflect.TypeFor[api.Error](), true, "")
	o.Responses["default"] = &huma.Response{Description: "Error", Content: map[string]*huma.MediaType{"application/problem+json": {Schema: problem}}}
}

// leaderAPI has the same description as the API that it is part of, and its
// own way to the handlers.
type leaderAPI struct {
	huma.API
	config  huma.Config
	adapter huma.Adapter
}

func (l leaderAPI) Adapter() huma.Adapter { return l.adapter }

// Config is what huma asks its own kind of API for, beside the interface.
func (l leaderAPI) Config() huma.Config { return l.config }

// writeProblem answers with an error outside of huma's handlers.
func writeProblem(w http.ResponseWriter, status int, code, detail string) {
	problem := newProblem(status, code, detail)
	w.Header().Set("Content-Type", problem.ContentType(""))
	if status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(problem) // the client is gone then
}

func newProblem(status int, code, detail string) *api.Error {
	return &api.Error{Status: status, Title: http.StatusText(status), Code: code, Detail: detail}
}

// init lets the errors that huma itself finds, in requests that do not fit
// their description, look like all others. It offers no other place for it.
func init() {
	// All bounds are whole numbers, which %v writes as 4.194304e+06.
	validation.MsgExpectedMaximumNumber = "expected number <= %.f"
	huma.NewError = func(status int, detail string, errs ...error) huma.StatusError {
		if detail == "validation failed" {
			detail = "invalid request (see /docs)"
		}
		problem := newProblem(status, codeOf(status), detail)
		for _, err := range errs {
			if detail, ok := errors.AsType[*huma.ErrorDetail](err); ok {
				problem.Errors = append(problem.Errors, finding(detail))
			} else if err != nil {
				problem.Errors = append(problem.Errors, err.Error())
			}
		}
		return problem
	}
}

// finding says what is wrong with one value, as "pid 0: expected number >= 1".
func finding(d *huma.ErrorDetail) string {
	name := strings.TrimPrefix(strings.TrimPrefix(d.Location, "body"), ".")
	if name == "" { // the value is all of the body
		return d.Message
	}
	switch value := d.Value.(type) {
	case string:
		name = fmt.Sprintf("%s %.100s", name, value)
	case bool:
		name = fmt.Sprintf("%s %v", name, value)
	case float64: // every number of a JSON document
		name += " " + strconv.FormatFloat(value, 'f', -1, 64)
	}
	return name + ": " + d.Message
}

func codeOf(status int) string {
	switch {
	case status == http.StatusNotFound:
		return api.CodeNotFound
	case status >= 400 && status < 500:
		return api.CodeInvalid
	}
	return api.CodeInternal
}
