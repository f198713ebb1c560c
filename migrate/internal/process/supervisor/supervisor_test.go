package supervisor

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// statLine is /proc/PID/stat of a process that sleeps.
func statLine(pid int, command string, ppid int) string {
	return fmt.Sprintf("%d (%s) S %d %[1]d %[1]d 0 -1 4194560 1 0 0 0 0 0 0 0 20 0 1 0 100 1000 10 18446744073709551615 1 1 0 0 0 0 0 0 0 0 0 0 17 1 0 0 0 0 0 0 0 0 0 0 0 0 0", pid, command, ppid)
}

// recorded is a machine of which only these files are known. What begins with an arrow is a link.
func recorded(t *testing.T, files map[string]string) machine {
	t.Helper()
	root := t.TempDir()
	for name, content := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		var err error
		if target, ok := strings.CutPrefix(content, "-> "); ok {
			err = os.Symlink(target, path)
		} else {
			err = os.WriteFile(path, []byte(content), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return machine(root)
}

// What machines with supervisors show of process 812 and its parent.
func TestSupervisors(t *testing.T) {
	systemd := map[string]string{
		"proc/1/stat":                            statLine(1, "systemd", 0),
		"proc/812/stat":                          statLine(812, "redis-server", 1),
		"proc/812/cgroup":                        "0::/system.slice/redis.service/pagurus-1\n",
		"proc/812/environ":                       "LANG=C\x00SYSTEMD_EXEC_PID=812\x00",
		"usr/lib/systemd/system/redis.service":   "[Unit]\nRestart=no\n[Service]\nExecStart=/usr/bin/redis-server\nRestart = always\n",
		"etc/systemd/system/other.service":       "[Service]\nRestart=always\n",
		"usr/lib/systemd/system/worker@.service": "[Service]\nRestart=on-failure\n",
	}
	const release = "/run/systemd/system/redis.service.d/zz-moved.conf"
	below := func(parent, command string, more map[string]string) map[string]string {
		all := map[string]string{
			"proc/1/stat": statLine(1, "init", 0), "proc/700/stat": statLine(700, parent, 1), "proc/812/stat": statLine(812, "program", 700),
			"proc/700/cwd": "-> /etc/service/web", "proc/700/cmdline": command,
		}
		maps.Copy(all, more)
		return all
	}
	for _, tt := range []struct {
		name  string
		files map[string]string
		more  map[string]string // in place of some of the files
		want  string            // in what is said, or nothing is
		hint  string
	}{
		{"a service", systemd, nil, "systemd, as the main process of redis.service (Restart=always)", release + " && systemctl daemon-reload"},
		{"a service that was released", systemd, map[string]string{release[1:]: "[Service]\nRestart=no\n"}, "", ""},
		{"a service that is started again by a change", systemd, map[string]string{"etc/systemd/system/redis.service": "[Service]\n", "etc/systemd/system/service.d/all.conf": "[Service]\nRestart=on-abort"}, "Restart=on-abort", release},
		{"a change that another one hides", systemd, map[string]string{"etc/systemd/system/redis.service.d/a.conf": "[Service]\nRestart=", "usr/lib/systemd/system/redis.service.d/a.conf": "[Service]\nRestart=always"}, "", ""},
		{"a service that is not started again", systemd, map[string]string{"etc/systemd/system/redis.service": "[Service]\nExecStart=x\n"}, "", ""},
		{"a service of a template", systemd, map[string]string{"proc/812/cgroup": "4:name=systemd:/system.slice/system-worker.slice/worker@7.service\n0::/\n"}, "worker@7.service (Restart=on-failure)", "worker@7.service.d"},
		{"a service without a file", systemd, map[string]string{"proc/812/cgroup": "0::/system.slice/gone.service"}, "gone.service (Restart=unknown)", "gone.service.d"},
		{"a service that went into the background", systemd, map[string]string{"proc/812/environ": "SYSTEMD_EXEC_PID=811\x00"}, "redis.service", release},
		{"what a service has left behind", systemd, map[string]string{"proc/812/environ": "SYSTEMD_EXEC_PID=700\x00", "proc/700/stat": statLine(700, "redis-server", 1), "proc/700/cgroup": "0::/system.slice/redis.service"}, "", ""},
		{"what has arrived from another host", systemd, map[string]string{"proc/812/cgroup": "1:name=systemd:/system.slice/migrate-agent.service\n0::/pagurus/4711\n"}, "", ""},
		{"a session", systemd, map[string]string{"proc/812/cgroup": "0::/user.slice/user-1000.slice/session-3.scope"}, "", ""},
		{"a child of a service", systemd, map[string]string{"proc/812/stat": statLine(812, "worker", 700), "proc/700/stat": statLine(700, "redis-server", 1)}, "", ""},
		{
			"a service of a user", systemd,
			map[string]string{
				"proc/900/stat": statLine(900, "systemd", 1), "proc/812/stat": statLine(812, "program", 900), "proc/812/environ": "HOME=/home/u\x00",
				"proc/812/cgroup":                            "0::/user.slice/user-1000.slice/user@1000.service/app.slice/mine.service",
				"home/u/.config/systemd/user/mine.service":   "[Service]\nRestart=always",
				"usr/lib/systemd/user/mine.service":          "[Service]\nRestart=no",
				"run/user/1000/systemd/user/another.service": "",
			},
			"mine.service (Restart=always)", "/run/user/1000/systemd/user/mine.service.d/zz-moved.conf && systemctl --user -M 1000@ daemon-reload",
		},
		{"runit", below("runsv", "runsv\x00web\x00", nil), nil, "runit (process 700)", "sv once /etc/service/web"},
		{"runit, released", below("runsv", "runsv\x00web\x00", nil), map[string]string{"etc/service/web/supervise/status": "0123456789abcdef\x00d\x00\x01"}, "", ""},
		{"runit, not released", below("runsv", "runsv\x00web\x00", nil), map[string]string{"etc/service/web/supervise/status": "0123456789abcdef\x00u\x00\x01"}, "runit", "sv once"},
		{"daemontools", below("supervise", "supervise\x00web\x00", nil), nil, "daemontools", "svc -o /etc/service/web"},
		{"s6", below("s6-supervise", "s6-supervise\x00web\x00", nil), map[string]string{"etc/service/web/supervise/status": strings.Repeat("\x00", 34) + "\x0c"}, "s6", "s6-svc -O /etc/service/web"},
		{"s6, released", below("s6-supervise", "s6-supervise\x00web\x00", nil), map[string]string{"etc/service/web/supervise/status": strings.Repeat("\x00", 34) + "\x08"}, "", ""},
		{"supervisord", below("supervisord", "/usr/bin/python3\x00/usr/bin/supervisord\x00-n\x00", nil), nil, "supervisord", "autorestart=false"},
		{"OpenRC", below("supervise-daemo", "supervise-daemon\x00web\x00", nil), nil, "OpenRC", "without supervise-daemon"},
		{"Docker", below("containerd-shim", "/usr/bin/containerd-shim-runc-v2\x00-namespace\x00moby\x00-id\x004bf7\x00-address\x00x\x00", nil), nil, "the container runtime", "docker update --restart=no 4bf7"},
		{"Podman", below("conmon", "/usr/bin/conmon\x00--api-version\x001\x00-c\x004bf7\x00", nil), nil, "Podman", "podman update --restart=no 4bf7"},
		{"PM2", below("PM2 v5.3.0: God", "PM2 v5.3.0: God Daemon (/root/.pm2)\x00", nil), nil, "PM2", "--no-autorestart"},
		{"a shell", below("bash", "bash\x00", nil), nil, "", ""},
		{"a script of a service", systemd, map[string]string{"proc/812/stat": statLine(812, "program", 700), "proc/700/stat": statLine(700, "sh", 1), "proc/700/cgroup": "0::/system.slice/redis.service", "proc/700/environ": "SYSTEMD_EXEC_PID=700\x00"}, "redis.service", release},
		{"a service with a name to be escaped", systemd, map[string]string{"proc/812/cgroup": "0::/system.slice/a\\x2db.service", "usr/lib/systemd/system/a\\x2db.service": "", "etc/systemd/system/a\\x2db.service.d/x.conf": "[Service]\nRestart=always"}, "Restart=always", `'/run/systemd/system/a\x2db.service.d'`},
		{"a status that is none", below("runsv", "runsv\x00web\x00", nil), map[string]string{"etc/service/web/supervise/status": "-> /dev/zero"}, "runit", "sv once"},
		{"nobody's child", map[string]string{"proc/812/stat": statLine(812, "program", 0)}, nil, "", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			files := make(map[string]string)
			for _, some := range []map[string]string{tt.files, tt.more} {
				maps.Copy(files, some)
			}
			s, err := recorded(t, files).supervisorOf(812)
			switch {
			case err != nil:
				t.Fatal(err)
			case tt.want == "" && s != nil:
				t.Errorf("it is said to be started again by %+v", *s)
			case tt.want != "" && (s == nil || !strings.Contains(s.Name, tt.want) || !strings.Contains(s.Hint, tt.hint)):
				t.Errorf("%+v does not say %q and %q", s, tt.want, tt.hint)
			}
		})
	}
}
