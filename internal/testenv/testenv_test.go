package testenv

import (
	"errors"
	"testing"
)

// recorder notes how a test would have ended.
type recorder struct {
	testing.TB
	verdict string
}

func (r *recorder) Skipf(string, ...any)  { r.verdict = "skip" }
func (r *recorder) Fatalf(string, ...any) { r.verdict = "fail" }

func TestTool(t *testing.T) {
	for _, c := range []struct{ ci, tool, want string }{
		{"true", "sh", ""}, {"true", "no-such-tool", "fail"}, {"", "no-such-tool", "skip"},
	} {
		t.Setenv("CI", c.ci)
		r := &recorder{TB: t}
		if Tool(r, c.tool); r.verdict != c.want {
			t.Errorf("%+v: got %q", c, r.verdict)
		}
	}
}

func TestFeature(t *testing.T) {
	for _, c := range []struct {
		major, minor int
		probe        error
		want         string
	}{{99, 0, nil, ""}, {99, 0, errors.ErrUnsupported, "skip"}, {2, 99, errors.ErrUnsupported, "fail"}} {
		r := &recorder{TB: t}
		if Feature(r, c.major, c.minor, c.probe); r.verdict != c.want {
			t.Errorf("%+v: got %q", c, r.verdict)
		}
	}
}
