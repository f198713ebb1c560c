package main

import (
	"strings"
	"testing"
)

func TestRunTests(t *testing.T) {
	t.Setenv(timesVariable, "")
	for _, c := range []struct {
		only, prints string
		passes       bool
	}{
		{"TestCases/good", "ok", true},
		{"TestCases", "the cause", false},
		{"TestCrash", "last words", false},
		{"TestCases/good TestSkipped", "ok", false},
		{"TestCases/renamed", "ok", false},
	} {
		var out strings.Builder
		err := runTests(&out, strings.Fields(c.only), []string{"-vet=off", "./testdata"})
		if got := out.String(); (err == nil) != c.passes || !strings.Contains(got, c.prints) || strings.Contains(got, "routine output") {
			t.Errorf("%+v: error %v, output:\n%s", c, err, got)
		}
	}
}

func TestListSlowest(t *testing.T) {
	t.Setenv(timesVariable, "")
	const runs = `[{"Action": "pass", "Package": "p", "Test": "A", "Elapsed": 1}, {"Action": "pass", "Package": "p", "Test": "B", "Elapsed": 2}]
		[{"Action": "fail", "Package": "q", "Test": "C/case", "Elapsed": 3}, {"Action": "fail", "Package": "q", "Test": "C", "Elapsed": 3}]`
	var out strings.Builder
	err := listSlowest(&out, 2, []string{"sh", "-c", `echo "$0" >>$` + timesVariable + "; false", runs})
	if want := "tests:\n     3s  q  C\n     2s  p  B\n2 passed, 1 failed, 0 skipped\n"; err == nil || !strings.HasSuffix(out.String(), want) {
		t.Errorf("error %v, output:\n%s", err, out.String())
	}
}
