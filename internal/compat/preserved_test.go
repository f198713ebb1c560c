package compat

import "testing"

func TestLosses(t *testing.T) {
	released := decode(t, []byte(`{"a": [{"n": 9007199254740993}], "b": "x"}`))
	for current, want := range map[string]int{
		`{"a": [{"n": 9007199254740993, "new": 1}], "b": "x"}`: 0,
		`{"a": [{"n": 9007199254740992}], "b": "x"}`:           1,
		`{"a": [], "renamed": "x"}`:                            2,
		`{"a": {}, "b": ["x"]}`:                                2,
	} {
		if got := losses("", released, decode(t, []byte(current))); len(got) != want {
			t.Errorf("%s: got %q, want %d losses", current, got, want)
		}
	}
}
