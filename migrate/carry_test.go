package migrate

import (
	"slices"
	"testing"
)

func TestSuggestedDirectories(t *testing.T) {
	var findings []Finding
	for _, dir := range []string{"/srv/db", "/srv/it's; $odd", "/srv/db"} {
		findings = append(findings, Finding{Hint: "add " + CarryDirectoryFlag(dir) + "; --allow-degraded accepts it"}, Finding{Hint: "try again"})
	}
	want := []string{"--carry-directory /srv/db", `--carry-directory '/srv/it'\''s; $odd'`}
	if got := SuggestedDirectories(findings); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
