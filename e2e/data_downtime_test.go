package e2e

import (
	"cmp"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestDataDowntime logs the figures of docs/performance.md. Neither feature may cost the fast path.
func TestDataDowntime(t *testing.T) {
	s := servicesLab(t)
	compare := func(s site, with, without string) {
		reports := make(map[string][]migrate.Report)
		for i := range 8 {
			for _, unit := range []string{with, without} {
				reports[unit] = append(reports[unit], s.move([]string{"host-b", "host-a"}[i%2], "--unit "+unit))
			}
		}
		for unit, all := range reports {
			if !slices.ContainsFunc(all, tookFastPath) {
				s.t.Errorf("%s: no migration took the fast path", unit)
			}
			slices.SortFunc(all, func(a, b migrate.Report) int { return cmp.Compare(a.DowntimeMS, b.DowntimeMS) })
			s.t.Logf("%s: median %.1f ms with phases %v", unit, all[4].DowntimeMS, all[4].PhasesMS)
		}
		s.t.Logf("ratio %.2f", reports[with][4].DowntimeMS/reports[without][4].DowntimeMS)
	}
	const confined = ".service\n[Service]\nProtectSystem=strict\nProtectHome=yes\n"
	s.run("equal directory", func(s site) {
		s.onBoth("for n in $(seq 100); do mkdir -p /srv/local/equal/$n; cd /srv/local/equal/$n; seq 1000 | xargs touch -d @1; done")
		s.install("equal"+confined+"ReadWritePaths=/srv/local/equal\n"+sleeps, "bare"+confined+sleeps)
		s.sh("host-a", "systemctl start equal bare")
		compare(s, "equal", "bare")
	})
	s.run("SQLite", func(s site) {
		const python = confined + `StateDirectory=%N
WorkingDirectory=/var/lib/%N
ExecStart=/usr/bin/python3 -c "import time; memory = b'x' * 2**30; OPEN; open('ready', 'w').close(); time.sleep(1000)"`
		s.install("sqlite"+strings.Replace(python, "OPEN", "import sqlite3; db = sqlite3.connect('db'); db.executescript('pragma journal_mode=wal; create table t(n)')", 1),
			"plain"+strings.Replace(python, "OPEN", "db = open('db', 'w+')", 1))
		s.await("host-a", "systemctl start sqlite plain; ls /var/lib/sqlite/ready /var/lib/plain/ready")
		compare(s, "sqlite", "plain")
	})
}
