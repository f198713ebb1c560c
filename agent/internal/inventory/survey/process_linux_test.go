package survey

import (
	"strings"
	"testing"
)

func TestCommandLine(t *testing.T) {
	for in, want := range map[string]string{
		"":                       "",
		"sleep\x001000\x00":      "sleep 1000",
		"a\x1b[31mb\nc\x00":      "a [31mb c",
		"caf\xc3\xa9 \xff\x00":   "café",
		strings.Repeat("x", 300): strings.Repeat("x", maxCommandBytes) + "...",
	} {
		if got := commandLine([]byte(in)); got != want {
			t.Errorf("%q: %q, want %q", in, got, want)
		}
	}
}

func FuzzCommandLine(f *testing.F) {
	f.Add([]byte("sleep\x001000\x00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		got := commandLine(data)
		if len(got) > maxCommandBytes+3 || strings.ContainsFunc(got, func(r rune) bool { return r < ' ' || r == 0x7f }) {
			t.Errorf("%q becomes %q", data, got)
		}
	})
}
