package settings

import (
	"errors"
	"strings"
	"testing"
)

func TestDifferences(t *testing.T) {
	for _, c := range []struct{ source, destination, want string }{
		{`{"a": null, "b": "", "c": 0, "d": [], "e": {"f": false}}`, `{}`, ""},
		{`{"caps": ["A", "B"]}`, `{"caps": ["B", "A"]}`, ""},
		{`{"args": ["a", "b"]}`, `{"args": ["b", "a"]}`, `args is ["a","b"] on the source and ["b","a"] on the destination`},
		{`{"n": 9007199254740993}`, `{"n": 9007199254740992}`, "n is 9007199254740993 on the source and 9007199254740992 on the destination"},
		{`{"env": ["KEY=secret"]}`, `{"env": ["KEY=other"]}`, "env[KEY] has another value on the destination"},
		{`{"env": ["KEY="]}`, `{}`, "env[KEY] is set on the source and not set on the destination"},
		{`{"m": [{"destination": "/a", "options": ["ro"]}]}`, `{}`, "m[/a] is set on the source and not set on the destination"},
		{`{"m": [{"destination": "/a", "options": ["ro"]}]}`, `{"m": [{"destination": "/a"}]}`, "m[/a].options[ro] is set on the source and not set on the destination"},
		{`{"version": "1", "default": 1}`, `{"version": "1"}`, "default is 1 on the source and not set on the destination"},
		{`{"version": "1", "default": 1, "defaults": 2}`, `{"version": "2"}`, "defaults is 2 on the source and not set on the destination"},
	} {
		source, destination := make(Set), make(Set)
		if err := errors.Join(source.Add("", []byte(c.source)), destination.Add("", []byte(c.destination))); err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(Differences(source, destination, Keys("default")), "; "); got != c.want {
			t.Errorf("%s and %s: got %q, want %q", c.source, c.destination, got, c.want)
		}
	}
}
