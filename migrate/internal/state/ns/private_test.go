package ns

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// A container does not become a namespace of ours by calling its first process so.
func TestInitOf(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil {
		t.Fatal(err)
	}
	named := filepath.Join(dir, InitName)
	if err := os.Symlink("/bin/sh", named); err != nil {
		t.Fatal(err)
	}
	root := []syscall.SysProcIDMap{{Size: 1}}
	for name, tt := range map[string]struct {
		program string
		as      syscall.SysProcAttr
		ours    bool
	}{
		"ours":            {named, syscall.SysProcAttr{}, true},
		"another name":    {"/bin/sh", syscall.SysProcAttr{}, false},
		"no privileges":   {named, syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 1, Gid: 1}}, false},
		"root of its own": {named, syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER, UidMappings: root, GidMappings: root}, false},
	} {
		t.Run(name, func(t *testing.T) {
			tt.as.Cloneflags |= syscall.CLONE_NEWPID
			cmd := exec.CommandContext(t.Context(), tt.program, "-c", "echo; sleep 100; :")
			cmd.SysProcAttr = &tt.as
			said, err := cmd.StdoutPipe()
			if err == nil {
				err = cmd.Start()
			}
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = cmd.Wait() }) // it was killed
			if _, err := said.Read(make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			if got := initOf(cmd.Process.Pid); (got != 0) != tt.ours {
				t.Errorf("its first process is %d", got)
			}
		})
	}
}
