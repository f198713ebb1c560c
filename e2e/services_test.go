package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// With Type=exec, a start returns only when the directories and the sandbox of the unit exist.
const sleeps = "Type=exec\nExecStart=sleep 1000"

// TestServiceData covers the directories and run-time files of units.
func TestServiceData(t *testing.T) {
	s := servicesLab(t)
	s.run("state directory", func(s site) {
		s.install("notes.service\n[Service]\nStateDirectory=notes/all\nLogsDirectory=notes\nProtectSystem=strict\nExecReload=sh -c 'echo note >>/var/lib/notes/all/file'\n" + sleeps)
		s.sh("host-a", "systemctl start notes; systemctl reload notes")
		s.move("host-b", "--unit notes --rehearse")
		s.sh("host-b", "test ! -e /var/lib/notes -a ! -e /var/log/notes")
		s.sh("host-b", "mkdir -p /var/lib/notes/all; echo mine >/var/lib/notes/all/other")
		blockers := s.refusal("--unit notes --carry-files=overwrite")
		s.sh("host-b", commandIn(s.t, blockers[0])+"; grep mine /var/lib/notes/all.old-*/other; rm -r /var/lib/notes/all.old-*")
		for i, to := range []string{"host-b", "host-a"} {
			s.move(to, "--unit notes")
			s.want(to, "systemctl reload notes; wc -l </var/lib/notes/all/file", fmt.Sprint(i+2))
		}
	})
	s.run("differing state", func(s site) {
		s.install("tally.service\n[Service]\nStateDirectory=tally\n" + sleeps)
		s.sh("host-a", "systemctl start tally; echo source >/var/lib/tally/file")
		s.sh("host-b", "mkdir /var/lib/tally; echo destination >/var/lib/tally/file")
		s.refused("--unit tally", migrate.CodeFileDiffers, "/var/lib/tally/file")
		s.want("host-b", "cat /var/lib/tally/file", "destination")
		s.move("host-b", "--unit tally --carry-files=overwrite")
		s.want("host-b", "cat /var/lib/tally/file", "source")
	})
	s.run("unclear owner", func(s site) {
		s.install("app.service\n[Service]\nWorkingDirectory=/opt/app\n" + sleeps)
		s.onBoth("mkdir -p /opt/app; mount -t tmpfs none /opt/app; echo code >/opt/app/main; echo $$ >/opt/app/app.log")
		s.sh("host-a", "systemctl start app")
		s.move("host-b", "--unit app")
		s.move("host-a", "--unit app")
		s.sh("host-a", "echo data >/opt/app/state")
		s.sh("host-c", "migratectl move --from host-a --to host-b --unit app 2>&1 | tail -n 1 | grep 'carry-directory /opt/app' | sh")
		s.want("host-b", "cat /opt/app/state", "data")
	})
	s.run("system user", func(s site) {
		s.onBoth(`useradd --system --uid 803 keeper; cd /srv/local; mkdir data; cd data; mkdir root; install -d -o keeper one deep/two`)
		s.install("keeper.service\n[Service]\nUser=keeper\n"+sleeps, "asroot.service\n[Service]\n"+sleeps)
		s.sh("host-a", "systemctl start keeper asroot; cd /srv/local/data; echo data | tee root/file one/file deep/two/file")
		s.move("host-b", "--unit keeper")
		s.want("host-b", "cd /srv/local/data; echo */file */*/file", "one/file deep/two/file")
		s.refused("--unit asroot", migrate.CodeLost, "/srv/local/data/root/file")
		s.move("host-b", "--unit asroot --leave-directory /srv/local/data")
		s.sh("host-b", "echo own >/srv/local/data/root/file")
		s.sh("host-c", "migratectl drain host-b --to host-a --unit asroot --unit keeper --wait; migratectl undrain host-b")
		s.activeOn("host-a", "asroot")
		s.want("host-a", "cat /srv/local/data/root/file", "data")
		s.onBoth("rm -r /srv/local/data")
	})
	s.run("web application", func(s site) {
		s.onBoth(`mkdir /srv/local/site; cd /srv/local/site; install -d -o www-data public/media; echo 'exec sleep 1000' >main.sh`)
		s.install("site.service\n[Service]\nUser=www-data\nWorkingDirectory=/srv/local/site\n"+sleeps, "script.service\n[Service]\nExecStart=sh /srv/local/site/main.sh")
		s.sh("host-a", "systemctl start site script; echo 1 >/srv/local/site/public/media/n")
		s.refused("--unit site", migrate.CodeLost, "/srv/local/site/public/media/n")
		flags := "--unit site --with " + s.sh("host-a", "systemctl show -P MainPID script")
		s.move("host-b", flags+" --carry-directory /srv/local/site/public/media")
		s.sh("host-b", "echo 2 >>/srv/local/site/public/media/n")
		s.move("host-a", flags)
		s.want("host-a", "cat /srv/local/site/public/media/n", "1\n2")
	})
	s.run("written during the migration", func(s site) {
		s.install("uploads.service\n[Service]\nUser=www-data\n" + sleeps)
		s.onBoth("install -d -o www-data /var/www/uploads; echo same >/var/www/uploads/old")
		s.sh("host-a", "systemctl start uploads")
		var r migrate.Report
		for _, writer := range []string{"host-b", "host-a"} {
			s.sh("host-b", "rm -f /var/www/uploads/new")
			s.sh("host-a", "printf stopped >/run/pagurus/hold")
			s.ctl(&r, "move --detach --from host-a --to host-b --unit uploads")
			s.await("host-a", "test ! -e /run/pagurus/hold; pgrep -x -r T migrate-agent")
			s.sh(writer, "echo late >/var/www/uploads/new")
			s.sh("host-a", "pkill -CONT -x migrate-agent")
			if r = s.settled(r.ID); r.State != migrate.StateAborted || !strings.Contains(r.Reason, "/var/www/uploads") {
				s.t.Fatalf("after a write on %s, the migration is %s: %s", writer, r.State, r.Reason)
			}
		}
		s.sh("host-c", commandIn(s.t, migrate.Finding{Hint: r.Reason}))
		s.want("host-b", "cat /var/www/uploads/new", "late")
	})
	s.run("data of the destination's own", func(s site) {
		s.install("own.service\n[Service]\nStateDirectory=own\nProtectSystem=strict\n" + sleeps)
		s.sh("host-a", "systemctl start own; echo source >/var/lib/own/file")
		s.sh("host-b", "install -d -m 751 /var/lib/own/sub; echo destination | tee /var/lib/own/file /var/lib/own/sub/other")
		const listing = "find /var/lib/own* -printf '%p %i %m %s\\n' | sort"
		before := s.sh("host-b", listing)
		s.move("host-b", "--unit own --set-aside --rehearse")
		s.want("host-b", listing, before)
		s.sh("host-c", "migratectl policy set own --unit own --set-aside")
		aside := asideIn(s.t, s.move("host-b", "--unit own"))
		s.want("host-b", "ls -A /var/lib/own; cat /var/lib/own/file; cd "+aside+"; cat file sub/other", "file\nsource\ndestination\ndestination")
		if r := s.move("host-a", "--unit own"); warnsOf(r, "set aside") {
			s.t.Errorf("a stale copy is kept: %v", r.Warnings)
		}
	})
	s.run("bind path and configuration", func(s site) {
		s.onBoth("cd /srv/local; mkdir view; mktemp -u >view/host; install -d -o games real /etc/bound; mktemp -u >/etc/bound/users")
		defer s.onBoth("rm -r /srv/local/view /srv/local/real")
		s.install("bound.service\n[Service]\nUser=games\nBindPaths=/srv/local/real:/srv/local/view\n" + sleeps)
		s.await("host-a", "systemctl start bound; echo data >/srv/local/real/file; grep -x sleep /proc/$(systemctl show -P MainPID bound)/comm")
		if r := s.move("host-b", "--unit bound"); !warnsOf(r, "/etc/bound/users differs") {
			s.t.Errorf("warnings: %v", r.Warnings)
		}
		s.want("host-b", "cd /srv/local; echo real/* view/*", "real/file view/host")
	})
	s.run("bytecode and a named PID file", func(s site) {
		s.install("py.service\n[Service]\nType=forking\nStateDirectory=py\nPIDFile=/var/lib/py.pid\nExecStart=sh -c 'sleep 1000 & echo $$! >/var/lib/py.pid'")
		s.onBoth("mkdir -p /var/lib/py/__pycache__; mktemp -u >/var/lib/py/__pycache__/app.pyc")
		s.sh("host-a", "systemctl start py")
		s.move("host-b", "--unit py")
		s.sh("host-b", "test $(cat /var/lib/py.pid) = $(systemctl show -P MainPID py)")
		s.onBoth("rm -f /var/lib/py.pid")
	})
	s.run("shared state directory", func(s site) {
		const settings = "\n[Service]\nStateDirectory=pair\n" + sleeps
		s.install("one.service"+settings, "two.service"+settings)
		s.sh("host-a", "systemctl start one two; echo data >/var/lib/pair/file")
		s.refused("--unit one", migrate.CodeLost, "/var/lib/pair/file")
		s.move("host-b", "--unit one "+regexp.MustCompile(`--with \d+`).FindString(s.refusal("--unit one")[0].Hint))
		s.activeOn("host-b", "one", "two")
		s.want("host-b", "cat /var/lib/pair/file", "data")
	})
	s.run("dynamic user", func(s site) {
		s.install("dynamic.service\n[Service]\nDynamicUser=yes\nStateDirectory=dynamic\nExecReload=sh -c 'id -u >>/var/lib/dynamic/ids; echo >>/tmp/lines'\n"+sleeps,
			"squatter.service\n[Service]\nDynamicUser=yes\nStateDirectory=squatter\n"+sleeps)
		uid := s.sh("host-a", "systemctl start dynamic; systemctl reload dynamic; systemctl show -P UID dynamic")
		s.sh("host-b", "install -d -m 700 /var/lib/private; install -d -o "+uid+" -g "+uid+" /var/lib/private/squatter; systemctl start squatter")
		s.refused("--unit dynamic", migrate.CodeWorkload, "dynamic user")
		s.sh("host-b", "systemctl stop squatter; test ! -L /var/lib/dynamic")
		for _, to := range []string{"host-b", "host-a"} {
			s.move(to, "--unit dynamic")
			s.sh(to, "systemctl reload dynamic")
		}
		s.want("host-a", "wc -l </proc/$(systemctl show -P MainPID dynamic)/root/tmp/lines", "3")
		s.want("host-a", "systemctl restart dynamic; systemctl reload dynamic; uniq -c /var/lib/dynamic/ids", "4 "+uid)
	})
	s.run("user with another ID", func(s site) {
		s.install("user.service\n[Service]\nUser=app\nGroup=nogroup\n" + sleeps)
		s.sh("host-a", "useradd --system --no-user-group --gid nogroup --uid 801 app; systemctl start user")
		s.sh("host-b", "useradd --system --no-user-group --uid 802 app")
		s.sh("host-b", commandIn(s.t, s.refusal("--unit user")[0]))
		s.move("host-b", "--unit user")
	})
	s.run("missing command", func(s site) {
		s.install("tool.service\n[Service]\nEnvironmentFile=/etc/tool\nExecReload=/usr/local/bin/tool\n" + sleeps)
		s.sh("host-a", "touch /etc/tool; cp /bin/true /usr/local/bin/tool; systemctl start tool")
		s.refused("--unit tool", migrate.CodeFileMissing, "/etc/tool, /usr/local/bin/tool")
		s.sh("host-b", "touch /etc/tool; cp /bin/true /usr/local/bin/tool")
		s.sh("host-a", "touch -d '1 minute' /etc/tool")
		if r := s.move("host-b", "--unit tool"); !warnsOf(r, "/etc/tool has changed") {
			s.t.Errorf("warnings: %v", r.Warnings)
		}
	})
	s.run("cron", func(s site) {
		s.onBoth("systemctl start cron; until [ -e /run/crond.reboot ]; do sleep 0.1; done")
		defer s.onBoth("systemctl stop cron")
		s.sh("host-b", "systemctl stop cron; rm /run/crond.reboot")
		s.sh("host-a", "echo '@yearly true' | crontab -")
		for _, to := range []string{"host-b", "host-a"} {
			s.move(to, "--unit cron")
			s.activeOn(to, "cron")
			s.want(to, "test $(cat /run/crond.pid) = $(systemctl show -P MainPID cron); test -e /run/crond.reboot; crontab -l", "@yearly true")
			s.sh(opposite(to), "test ! -e /run/crond.pid")
		}
	})
	s.run("log without O_APPEND", func(s site) {
		s.install("talker.service\n[Service]\nStandardOutput=file:/var/log/talker\nExecStart=sh -c 'while :; do echo $$$$; sleep 0.1; done'")
		s.sh("host-b", "seq 1000 >/var/log/talker")
		pid := s.sh("host-a", "systemctl start talker; systemctl show -P MainPID talker")
		s.move("host-b", "--unit talker")
		s.await("host-b", "tail -n +1001 /var/log/talker | grep -x "+pid)
		s.sh("host-b", `test "$(head -n 1000 /var/log/talker)" = "$(seq 1000)"`)
	})
}

// TestServiceCopies covers everything that could start a second copy, or react to a migration.
func TestServiceCopies(t *testing.T) {
	s := servicesLab(t)
	s.run("upheld", func(s site) {
		s.install("up.service\n[Service]\n"+sleeps, "keep.target\n[Unit]\nUpholds=up.service")
		s.sh("host-a", "systemctl start keep.target")
		s.await("host-a", "systemctl is-active up")
		pid := s.sh("host-a", "systemctl show -P MainPID up")
		s.move("host-b", "--unit up")
		s.sh("host-a", "systemctl restart keep.target; systemctl start up")
		s.activeOn("host-b", "up")
		s.move("host-a", "--unit up --rehearse")
		s.sh("host-a", "systemctl start up")
		s.activeOn("host-b", "up")
		s.move("host-a", "--unit up")
		s.activeOn("host-a", "up")
		s.want("host-a", "systemctl show -P MainPID up; systemctl show -P DropInPaths up; systemctl stop up", pid)
		s.await("host-a", "systemctl is-active up")
	})
	s.run("required by a unit that is not loaded", func(s site) {
		s.install("db.service\n[Service]\n"+sleeps, "report.service\n[Unit]\nRequires=db.service\nAfter=db.service\n[Service]\n"+sleeps)
		s.sh("host-a", "systemctl start db")
		r := s.move("host-b", "--unit db")
		s.sh("host-a", "systemctl start report")
		s.activeOn("host-b", "db")
		s.sh("host-b", "systemctl stop db")
		at := slices.IndexFunc(r.Warnings, func(f migrate.Finding) bool { return strings.Contains(f.Detail, "report.service") })
		if at < 0 {
			s.t.Fatalf("no warning names the other unit: %v", r.Warnings)
		}
		s.sh("host-a", commandIn(s.t, r.Warnings[at])+"; systemctl start db")
		s.move("host-b", "--unit db")
		s.activeOn("host-a", "report")
	})
	s.run("timer and path", func(s site) {
		s.install("job.service\n[Service]\n"+sleeps, "job.timer\n[Timer]\nOnCalendar=*:*:*\nAccuracySec=1us\n[Install]\nWantedBy=timers.target", "job.path\n[Path]\nPathExists=/etc")
		s.sh("host-a", "systemctl enable --now job.timer; systemctl start job.path job")
		if out := s.sh("host-c", "migratectl check --from host-a --unit job 2>&1"); !strings.Contains(out, "job.timer is enabled") {
			s.t.Errorf("check does not warn of the boot: %s", out)
		}
		s.move("host-b", "--unit job --transfer-boot")
		s.await("host-b", "systemctl is-active job.timer && systemctl is-active job.path")
		s.activeOn("host-b", "job", "job.timer", "job.path")
		s.reboot()
		s.await("host-b", "systemctl is-active job")
		s.activeOn("host-b", "job", "job.timer")
	})
	s.run("trigger that is not loaded", func(s site) {
		s.install("task.service\n[Service]\n"+sleeps, "later.path\n[Path]\nPathExists=/etc\nUnit=task.service", "task.timer\n[Timer]\nOnActiveSec=0",
			"tasks.target\n[Unit]\nWants=later.path task.timer\nAfter=later.path task.timer")
		s.sh("host-a", "systemctl start task")
		s.move("host-b", "--unit task")
		s.want("host-a", "systemctl start tasks.target; echo $(systemctl is-active later.path task.timer task); systemctl stop tasks.target", "inactive inactive inactive")
		s.move("host-a", "--unit task")
		s.sh("host-a", "systemctl start tasks.target")
		s.activeOn("host-a", "task", "later.path")
	})
	s.run("boot through another unit", func(s site) {
		s.install("part.service\n[Service]\n"+sleeps, "stack.target\n[Unit]\nWants=part.service\n[Install]\nWantedBy=multi-user.target")
		s.sh("host-a", "systemctl enable --now stack.target")
		s.await("host-a", "systemctl is-active part")
		out := s.sh("host-c", "migratectl move --from host-a --to host-b --unit part --rehearse 2>&1 >/dev/null")
		if !strings.Contains(out, "is pulled in by stack.target") || !strings.Contains(out, "--transfer-boot") {
			s.t.Errorf("preflight does not warn of the boot: %s", out)
		}
		s.move("host-b", "--unit part --transfer-boot")
		s.reboot()
		s.activeOn("host-b", "part")
		s.move("host-a", "--unit part --transfer-boot")
		s.reboot()
		s.activeOn("host-a", "part")
	})
	s.run("no side effects", func(s site) {
		s.install(
			"loud.service\n[Unit]\nOnSuccess=mark.service\nOnFailure=mark.service\nSuccessAction=exit-force\nFailureAction=exit-force\nWants=wanted.service\n"+
				"RefuseManualStop=yes\n[Service]\nPrivateTmp=yes\nBindPaths=/srv/local/keep:/var/tmp\nTemporaryFileSystem=/opt\n"+sleeps,
			"mark.service\n[Service]\nType=oneshot\nExecStart=touch /run/marked", "wanted.service\n[Service]\nType=oneshot\nExecStart=touch /run/wanted")
		defer s.onBoth("sed -i '/Action=/d; /RefuseManual/d' /etc/systemd/system/loud.service; systemctl daemon-reload")
		s.onBoth("mkdir /srv/local/keep")
		s.sh("host-b", "touch /srv/local/keep/precious")
		const inside = "cd /proc/$(systemctl show -P MainPID loud)/root; "
		s.sh("host-a", "systemctl start loud")
		s.await("host-a", "grep -x sleep /proc/$(systemctl show -P MainPID loud)/comm; "+inside+"touch tmp/a opt/b")
		s.move("host-b", "--unit loud --rehearse")
		s.sh("host-b", "test ! -e /run/wanted")
		s.move("host-b", "--unit loud")
		s.want("host-b", inside+"echo tmp/* opt/* var/tmp/*", "tmp/a opt/b var/tmp/precious")
		s.onBoth("! systemctl list-jobs | grep mark; test ! -e /run/marked")
	})
	s.run("other units", func(s site) {
		s.install("base.service\n[Unit]\nConflicts=rival.service\nConditionPathExists=/run/allowed\n[Service]\n"+sleeps, "rival.service\n[Service]\n"+sleeps,
			"bound.service\n[Unit]\nBindsTo=base.service\n[Service]\n"+sleeps)
		s.sh("host-a", "touch /run/allowed; systemctl start bound")
		s.sh("host-b", "touch /run/allowed")
		s.refused("--unit base", migrate.CodeWorkload, "bound.service")
		s.sh("host-b", "rm /run/allowed; systemctl start rival")
		with := "--unit base --with " + s.sh("host-a", "systemctl show -P MainPID bound")
		s.refused(with, migrate.CodeWorkload, "would stop rival.service")
		s.sh("host-b", "systemctl stop rival")
		s.refused(with, migrate.CodeWorkload, "conditions")
		s.sh("host-b", "touch /run/allowed")
		s.move("host-b", with)
		s.activeOn("host-b", "base", "bound")
	})
	s.run("unreviewed setting", func(s site) {
		s.install("new.service\n[Service]\nRuntimeMaxSec=1d\n" + sleeps)
		s.sh("host-a", "systemctl start new")
		s.refused("--unit new", migrate.CodeWorkload, "RuntimeMaxSec=1d")
		if r := s.move("host-b", "--unit new --accept workload"); !warnsOf(r, "RuntimeMaxSec=1d") {
			s.t.Errorf("warnings: %v", r.Warnings)
		}
	})
}
