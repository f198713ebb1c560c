package command

import "testing"

func TestAtLeast(t *testing.T) {
	for text, want := range map[string]bool{"runc version 1.8.0": true, "1.10": true, "v2.0.1": true, "1.7.99": false, "0.9": false, "dev": false} {
		if got := AtLeast(text, 1, 8); got != want {
			t.Errorf("%s: got %v", text, got)
		}
	}
}
