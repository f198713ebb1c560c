package metrics

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

func TestIncompleteMigrationsAreCounted(t *testing.T) {
	m := New(func() Moment { return Moment{} })
	for _, reason := range []string{"", "not preserved: a datagram", migrate.LossPrefix + "a file"} {
		m.Turned(migrate.Record{State: migrate.StateDone, Target: migrate.OutcomeRunning, Reason: reason})
	}
	served := httptest.NewRecorder()
	m.ServeHTTP(served, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil))
	for _, line := range []string{`pagurus_migrations_ended_total{state="DONE"} 3`, "pagurus_migrations_incomplete_total 1"} {
		if !strings.Contains(served.Body.String(), "\n"+line+"\n") {
			t.Errorf("the metrics lack %s", line)
		}
	}
}
