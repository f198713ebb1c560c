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

// TestSuspendedInteractive migrates a program that the user suspended with Ctrl-Z. It must have a terminal after fg.
func TestSuspendedInteractive(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	need(t, "dash")
	ctx := limit(t, 5*time.Minute)
	p := startAround(ctx, t, "python3", script(t, "kinds/interactive.py"), "$ASK", "suspended")
	mustPrint(ctx, t, fmt.Sprintf("move %d --from host-a --to host-b", p.PID), 0, "becomes a pseudo-terminal")
	content(ctx, t, p.whole)
}

// TestUnreachablePrompt checks that a program is refused if keys would no longer reach it, and that it still works.
func TestUnreachablePrompt(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	need(t, "dash")
	for session, want := range map[string]string{
		"nested":   "is the foreground job",
		"detached": "not its controlling terminal",
		"peer":     "only the first process",
	} {
		t.Run(session, func(t *testing.T) {
			ctx := limit(t, 5*time.Minute)
			move := "move"
			if session == "peer" {
				move = fmt.Sprintf("move %d --with", start(ctx, t, "host-a", "python3", script(t, "kinds/interactive.py"), "$ASK", "idle").PID)
			}
			p := startAround(ctx, t, "python3", script(t, "kinds/interactive.py"), "$ASK", session)
			mustPrint(ctx, t, fmt.Sprintf("%s %d --from host-a --to host-b", move, p.PID), 2, want)
			content(ctx, t, p.whole)
		})
	}
}
