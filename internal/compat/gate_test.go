package compat

import (
	"strings"
	"testing"
	"testing/fstest"
)

var sample = Release{FS: fstest.MapFS{"empty": {}, "blank": {Data: []byte(`{}`)}, "full": {Data: []byte(`{"A":1}`)}}}

func TestGateNeedsSomethingToCheck(t *testing.T) {
	for files, want := range map[string]string{"absent": "no recorded file", "empty": "is empty", "blank": "no values"} {
		g := Gate{Files: files, Check: CheckJSON[any]}
		if got := failures(t, func(t testing.TB) { g.check(t, sample) }); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", files, got, want)
		}
	}
}

func TestIneffectiveBreak(t *testing.T) {
	g := Gate{Files: "full", Check: CheckJSON[struct{ A int }]}
	for b, want := range map[Break]string{
		{Old: "1", New: "2"}:                        `reports ""`,
		{Old: "A", New: "B", Want: "another fault"}: `reports "full.B`,
		{Old: "B", New: "C"}:                        "does not contain",
	} {
		if got := failures(t, func(t testing.TB) { g.reject(t, sample, b) }); !strings.Contains(got, want) {
			t.Errorf("%+v: got %q, want %q", b, got, want)
		}
	}
}
