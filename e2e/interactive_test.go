package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestInteractive migrates programs that were started at a shell twice, while their user types.
// Keys, echo, signals and the window size must work, and the shell gets its terminal back as it was.
func TestInteractive(t *testing.T) {
	for _, tt := range []struct{ name, session, needs, second string }{
		{"keys", "keys", "dash", "host-c"},
		{"back home", "keys", "dash", "host-a"},
		{"python", "python", "dash", "host-c"},
		{"vim", "vim", "vim.tiny", "host-c"},
		{"ffmpeg", "ffmpeg", "ffmpeg", "host-c"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.name != "keys" {
				testenv.Long(t)
			}
			need(t, "python3")
			need(t, tt.needs)
			ctx := limit(t, 5*time.Minute)
			p := startAround(ctx, t, "python3", script(t, "kinds/interactive.py"), "$ASK", tt.session)
			moved(ctx, t, p.Process, "host-b")
			content(ctx, t, p.whole)
			if tt.name == "back home" {
				mustPrint(ctx, t, fmt.Sprintf("move %d --from host-b --to host-a --pids host", p.PID), 2, "would lose its terminal")
				moved(ctx, t, p.Process, "host-c", "--rehearse")
				for _, name := range []string{"host-a", "host-b"} {
					if err := host(t, name).Daemon("agent").Kill(ctx); err != nil {
						t.Fatal(err)
					}
					agentAnswers(ctx, t, name)
				}
			}
			moved(ctx, t, p.Process, tt.second)
			content(ctx, t, p.whole)
			content(ctx, t, p.whole) // which ends the program
		})
	}
}
