package supervisor

import (
	"strings"
	"testing"
)

func TestRestartIn(t *testing.T) {
	for name, c := range map[string]struct{ text, want string }{
		"unset":            {"[Service]\nType=simple\n", "before"},
		"other section":    {"[Unit]\nRestart=always\n", "before"},
		"reset":            {"[Service]\nRestart=always\nRestart=\n", "no"},
		"spaces and CRLF":  {"[Service]\r\n  Restart = always \r\n", "always"},
		"no final newline": {"[Service]\nRestart=always", "always"},
		"continuation":     {"[Service]\nRestart=always\nExecStart=/bin/env \\\n Restart=no\n", "always"},
		"comment":          {"[Service]\n# --verbose \\\nRestart=always\n", "always"},
		"malformed line":   {"[Service]\noops\nRestart=always\n", "always"},
		"long line":        {"[Service]\nExecStart=" + strings.Repeat("x", 5000) + "\nRestart=no\n", "no"},
	} {
		if got := restartIn(c.text, "before"); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
