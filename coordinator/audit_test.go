package coordinator

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// A complaints is a log of which each line is waited for.
type complaints chan struct{}

func (c complaints) Write(p []byte) (int, error) {
	c <- struct{}{}
	return len(p), nil
}

// Lines that could not be written come with the next one that can, or at the end.
func TestAuditCatchesUp(t *testing.T) {
	for later := range 2 {
		path, failed := filepath.Join(t.TempDir(), "audit.log"), make(complaints, 10)
		if err := os.Mkdir(path, 0o700); err != nil {
			t.Fatal(err)
		}
		a := openAudit(path, slog.New(slog.NewTextHandler(failed, nil)))
		a.Info("early")
		<-failed
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		if later == 1 {
			a.turned(1, migrate.Record{ID: "later"})
		}
		if err := a.close(); err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(path)
		if err != nil || strings.Count(string(text), "early") != 1 || strings.Count(string(text), "later") != later || a.noted() != uint64(later) {
			t.Errorf("up to %d it has %s%v", a.noted(), text, err)
		}
	}
}
