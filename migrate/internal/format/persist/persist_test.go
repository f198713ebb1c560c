package persist

import (
	"encoding/json"
	"testing"
)

func FuzzJSONRoundTrip(f *testing.F) {
	for _, path := range []string{"", "/run/a.sock", "/run/caf\xe9", "/\ufffd", `\ufffd`} {
		f.Add(path)
	}
	type record struct {
		Path string `json:"path"`
		PID  int    `json:"pid"`
	}
	f.Fuzz(func(t *testing.T, path string) {
		want := record{path, 7}
		text, err := MarshalJSON(want)
		if err != nil {
			t.Fatal(err)
		}
		var got, plain record
		if err := UnmarshalJSON(text, &got); err != nil || got != want {
			t.Errorf("%s decodes as %#v, %v", text, got, err)
		}
		if err := json.Unmarshal(text, &plain); err != nil || plain.PID != want.PID {
			t.Errorf("a plain JSON reader decodes %s as %#v, %v", text, plain, err)
		}
	})
}
