package survey

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/basesystem"
	"github.com/pagurus-project/pagurus/migrate"
)

func TestClassify(t *testing.T) {
	const (
		system, login, interactive = "system", "login", "interactive"

		slice, user  = "/system.slice/", "/user.slice/user-0.slice/"
		session, tty = user + "session-4.scope", "/dev/pts/0"
	)
	rows := []struct {
		pid, ppid       int
		cgroup, command string // the command's first word is the executable
		want            string // the role, or the workload that it is part of
		change          func(*process)
	}{
		{10, 1, slice + "systemd-journald.service", "/usr/lib/systemd/systemd-journald", system, nil},
		{11, 1, slice + "systemd-udevd.service/udev", "/usr/bin/udevadm", system, nil},
		{12, 1, slice + "system-serial\\x2dgetty.slice/serial-getty@ttyS0.service", "/usr/sbin/agetty", system, nil},
		{13, 1, user + "user@0.service/init.scope", "/usr/lib/systemd/systemd --user", system, nil},
		{14, 13, user + "user@0.service/session.slice/dbus.service", "/usr/bin/dbus-daemon", system, nil},
		{15, 13, user + "user@0.service/app.slice/bot.service", "/usr/bin/python3", "user-unit/bot.service", nil},
		{16, 1, slice + "redis-server.service", "/usr/bin/redis-server", "unit/redis-server.service", nil},
		{17, 1, "/machine.slice/systemd-nspawn@a.service/supervisor", "/usr/bin/systemd-nspawn", "unit/systemd-nspawn@a.service", nil},
		{18, 1, slice + "pagurus.scope/06hbs7gknmw8bxed", "/usr/sbin/cron", "", nil},
		{19, 1, slice + "migrate-agent.service/arrived/06hbs7gknmw8bxed", "/usr/bin/sleep", "", nil},

		// Jobs of cron.
		{20, 1, slice + "cron.service", "/usr/sbin/cron -f", system, nil},
		{21, 20, slice + "cron.service", "/usr/sbin/cron -f", system, forked},
		{22, 21, slice + "cron.service", "/usr/bin/dash -c backup", "", nil},
		{23, 1, slice + "cron.service", "/home/anna/cron", "", nil},
		{24, 20, user + "session-9.scope", "/usr/sbin/cron -f", system, forked},

		// Containers.
		{30, 1, slice + "docker.service", "/usr/sbin/dockerd", system, nil},
		{2900, 1, slice + "engine.service", "/opt/bin/dockerd", system, nil},
		{31, 30, slice + "docker.service", "/usr/sbin/docker-proxy", system, nil},
		{32, 1, slice + "containerd.service", "/usr/bin/containerd-shim-runc-v2", system, nil},
		{33, 32, slice + "docker-1.scope", "/usr/bin/dockerd", "container/web", func(p *process) { p.Workload, p.namespace = "container/web", "pid:[2]" }},
		{34, 32, slice + "docker-1.scope", "/bin/sh", "container/web", func(p *process) { p.namespace = "pid:[2]" }},
		{36, 32, slice + "containerd.service", "/usr/sbin/runc exec", system, nil},
		{37, 32, slice + "containerd.service/default/host-pids", "/usr/bin/server", "", nil},
		{35, 1, session, "/usr/bin/conmon", "", func(p *process) { p.UID = 1000 }},

		// A login.
		{40, 1, slice + "ssh.service", "/usr/sbin/sshd [listener]", system, nil},
		{41, 40, session, "/usr/lib/openssh/sshd-session", login, forked},
		{42, 41, session, "/usr/bin/bash", login, on(tty, tty)},
		{43, 42, session, "/usr/bin/sudo -i", login, on(tty, tty)},
		{44, 43, session, "/usr/bin/bash --login", login, on(tty, tty)},
		{45, 44, session, "/usr/bin/vim", interactive, on(tty, tty)},
		{46, 44, session, "/usr/bin/bash --login", interactive, func(p *process) { p.forked, p.streams[1] = true, tty }},
		{47, 44, session, "/usr/bin/bash train.sh", "", on("/dev/null", "/root/nohup.out")},
		{48, 47, session, "/usr/bin/bash", "", nil},
		{49, 1, session, "/usr/bin/bash", "", nil},
		{50, 1, session, "/usr/sbin/sshd [listener]", "", nil},
		{51, 50, session, "/usr/sbin/sshd", "", forked},
		{52, 1, user + "session-1.scope", "/usr/bin/login", login, nil},
		{53, 52, user + "session-1.scope", "/usr/bin/bash", login, nil},
		{54, 41, session, "/usr/bin/rsync --server", interactive, nil},

		// A script that runs a drain, and a server that it has started.
		{60, 44, session, "/usr/bin/python3 upgrade.py", login, on(tty, "pipe:[7]")},
		{61, 60, session, "/usr/bin/migratectl drain host-a", login, on(tty, "pipe:[7]")},
		{62, 44, session, "/usr/bin/tee log", login, on("pipe:[7]", tty)},
		{63, 60, session, "/usr/bin/server", "", on("/dev/null", "/dev/null")},
		{64, 16, slice + "redis-server.service", "/tmp/migratectl drain", login, func(p *process) { p.UID = 1000 }},
	}
	var all []*process
	for _, row := range rows {
		words := strings.Fields(row.command)
		p := &process{Process: &migrate.Process{PID: row.pid, PPID: row.ppid, Command: row.command}, exe: words[0], arguments: words, cgroup: row.cgroup}
		if all = append(all, p); row.change != nil {
			row.change(p)
		}
	}
	classify(all)
	for i, p := range all {
		got := string(p.Role)
		if got == "" {
			got = p.PartOf
		}
		if got != rows[i].want {
			t.Errorf("%d (%s) is %q, want %q", p.PID, p.Command, got, rows[i].want)
		}
	}
}

func forked(p *process) { p.forked = true }

func on(input, output string) func(*process) {
	return func(p *process) { p.streams = [3]string{input, output, output} }
}

func TestBaseSystemIsDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/drain-reference.md")
	if err != nil {
		t.Fatal(err)
	}
	names := slices.Concat(basesystem.ManagerUnits, basesystem.Units, basesystem.UserUnits, basesystem.RuntimePrograms)
	for name := range basesystem.Launchers {
		names = append(names, name)
	}
	for _, name := range names {
		if !strings.Contains(string(page), "`"+name+"`") {
			t.Errorf("docs/drain-reference.md does not list %s", name)
		}
	}
}
