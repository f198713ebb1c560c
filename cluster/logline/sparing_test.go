package logline

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestSparing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		l := Sparing(slog.New(slog.NewTextHandler(&out, nil)))
		for range 5000 {
			l.Debug("costs nothing")
			l.With("a", 1).Warn("flood")
		}
		<-time.After(time.Second)
		l.Warn("later")
		if n := strings.Count(out.String(), "\n"); n != 1001 || !strings.HasSuffix(out.String(), "msg=later left_out=4000\n") {
			t.Errorf("%d lines, which end with %q", n, out.String()[out.Len()-50:])
		}
	})
}
