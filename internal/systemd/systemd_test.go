package systemd

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestShow(t *testing.T) {
	for name, c := range map[string]struct{ script, want, problem string }{
		"answer":    {"echo Job=; echo LoadState=loaded", "loaded", ""},
		"failure":   {"echo no bus >&2; exit 1", "", "no bus"},
		"no output": {":", "", "did not report LoadState"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			t.Setenv("PATH", dir)
			if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte("#!/bin/sh\n"+c.script), 0o700); err != nil {
				t.Fatal(err)
			}
			got, err := Show(t.Context(), "a.service", "LoadState", "Job")
			if got["LoadState"] != c.want || (err == nil) != (c.problem == "") || err != nil && !strings.Contains(err.Error(), c.problem) {
				t.Errorf("got %q, %v; want %q, %q", got, err, c.want, c.problem)
			}
		})
	}
}

func TestNotifier(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	manager, err := net.ListenPacket("unixgram", path)
	if err != nil {
		t.Fatal(err)
	}
	defer manager.Close()
	t.Setenv("NOTIFY_SOCKET", path)
	notifier := TakeNotifier()
	if _, set := os.LookupEnv("NOTIFY_SOCKET"); set {
		t.Error("child processes would inherit NOTIFY_SOCKET")
	}
	if err := notifier.Notify("READY=1", "STATUS=Ready"); err != nil {
		t.Fatal(err)
	}
	message := make([]byte, 100)
	if n, _, err := manager.ReadFrom(message); err != nil || string(message[:n]) != "READY=1\nSTATUS=Ready" {
		t.Errorf("got %q, %v", message[:n], err)
	}
}
