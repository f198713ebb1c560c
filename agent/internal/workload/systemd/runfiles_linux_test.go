package systemd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestRunFiles(t *testing.T) {
	old := runDir
	runDir = t.TempDir()
	t.Cleanup(func() { runDir = old })
	own, foreign := fmt.Sprintln(os.Getpid()), fmt.Sprintln(os.Getppid())
	for path, content := range map[string]string{
		"httpd.pid": own, "httpd.reboot": "", "web/state": "1", "web/helper.pid": foreign, "web.lock": "", "given/file": "",
		"webmail/state": "", "other.pid": foreign, "systemd/web": "", "carried/web": "",
	} {
		path = filepath.Join(runDir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(os.Symlink("web/state", runDir+"/alias"), os.Symlink("other.pid", runDir+"/unrelated")); err != nil {
		t.Fatal(err)
	}
	rules := runRules{Names: []string{"web"}, Paths: []string{runDir + "/given"}, Skip: []string{runDir + "/carried"}}
	find := func() (string, error) {
		files, err := rules.find("web.service", &processes{pids: []int{os.Getpid()}}, true)
		var found []string
		for _, f := range files {
			found = append(found, strings.TrimPrefix(f.Path, runDir+"/"))
			if f.Path == runDir+"/httpd.pid" && (string(f.Content) != own || !f.Own) {
				t.Errorf("the PID file is %+v", f)
			}
		}
		return strings.Join(found, " "), err
	}
	if got, err := find(); err != nil || got != "alias given given/file httpd.pid httpd.reboot web web/state web.lock" {
		t.Errorf("got %q and %v", got, err)
	}
	if err := os.Truncate(runDir+"/web/state", maxRunBytes+1); err != nil {
		t.Fatal(err)
	}
	if _, err := find(); err == nil || !strings.Contains(err.Error(), "web/state") {
		t.Errorf("with a large file: %v", err)
	}
	rules.Since = time.Now().Add(time.Hour).UnixNano()
	if got, err := find(); err != nil || got != "given web" {
		t.Errorf("with files older than the service: got %q and %v", got, err)
	}
}
