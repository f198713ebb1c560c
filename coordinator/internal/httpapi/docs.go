package httpapi

import (
	"cmp"
	_ "embed"
	"html/template"
	"net/http"
	"path"
	"slices"

	"github.com/danielgtaylor/huma/v2"
)

//go:embed docs.html
var docsPage string

// docs is the OpenAPI document as a page for people. Those that huma has load scripts from the internet, into a browser that shows an
// operator's certificate.
func docs(description *huma.OpenAPI) http.HandlerFunc {
	page := template.Must(template.New("").Funcs(template.FuncMap{"element": element, "base": path.Base, "has": slices.Contains[[]string]}).Parse(docsPage))
	return func(w http.ResponseWriter, _ *http.Request) {
		var operations []*huma.Operation
		for _, item := range description.Paths {
			operations = append(operations, item.Get, item.Post, item.Put, item.Delete)
		}
		operations = slices.DeleteFunc(operations, func(o *huma.Operation) bool { return o == nil })
		slices.SortStableFunc(operations, func(a, b *huma.Operation) int { return cmp.Compare(a.Path, b.Path) })
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Header().Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'")
		// It fails when the client is gone.
		_ = page.Execute(w, map[string]any{"Info": description.Info, "Security": description.Components.SecuritySchemes, "Operations": operations, "Schemas": description.Components.Schemas.Map()})
	}
}

// element is the schema of what a list or a map holds; nil for others.
func element(s *huma.Schema) *huma.Schema {
	values, _ := s.AdditionalProperties.(*huma.Schema)
	return cmp.Or(s.Items, values)
}
