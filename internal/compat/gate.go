package compat

import (
	"slices"
	"strings"
	"testing"
)

// A Gate checks the working tree against one kind of recorded file.
type Gate struct {
	// Files is a pattern. It must match in every release from Since on, or in all of them if Since is empty.
	Files, Since string
	// Check is called for each match. It reports through Error, Errorf, Fatal or Fatalf.
	Check func(t testing.TB, r Release, name string)
	// Breaks must each fail Check. They are applied to the gate's oldest release.
	Breaks []Break
}

// Run runs a subtest for each release and each break.
func (g Gate) Run(t *testing.T) {
	t.Helper()
	all := releases(t)
	first := slices.IndexFunc(all, func(r Release) bool { return g.Since == "" || r.Name == g.Since })
	if first < 0 {
		t.Fatalf("release %s is not recorded", g.Since)
	}
	if len(g.Breaks) == 0 {
		t.Error("the gate has no break to show that it can fail")
	}
	for _, r := range all[first:] {
		t.Run(r.Name, func(t *testing.T) { g.check(t, r) })
	}
	for _, b := range g.Breaks {
		t.Run("break", func(t *testing.T) { g.reject(t, all[first], b) })
	}
}

func (g Gate) check(t testing.TB, r Release) {
	t.Helper()
	for _, name := range r.Match(t, g.Files) {
		g.Check(t, r, name)
	}
}

func (g Gate) reject(t testing.TB, r Release, b Break) {
	t.Helper()
	if b.Files == "" {
		b.Files = g.Files
	}
	broken := b.apply(t, r)
	if got := failures(t, func(t testing.TB) { g.check(t, broken) }); got == "" || !strings.Contains(got, b.Want) {
		t.Errorf("with %q for %q in %s, the gate reports %.2000q, want %q", b.New, b.Old, b.Files, got, b.Want)
	}
}

// CheckJSON is the Check for a JSON file that is decoded into a T.
func CheckJSON[T any](t testing.TB, r Release, name string) {
	t.Helper()
	RoundTrip[T](t, name, r.File(t, name))
}
