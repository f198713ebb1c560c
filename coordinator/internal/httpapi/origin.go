package httpapi

import (
	"net/http"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

// sameOrigin rejects cross-site writes. A browser that holds a client
// certificate presents it on behalf of any web page.
func sameOrigin(next http.Handler) http.Handler {
	protection := http.NewCrossOriginProtection()
	protection.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		writeProblem(w, http.StatusForbidden, api.CodeForbidden, "cross-origin requests from browsers are not allowed")
	}))
	return protection.Handler(next)
}
