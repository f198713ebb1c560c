package e2e

import "testing"

// Each way in which systemd would start a departed service makes the host unsafe, until the printed command has run.
func TestDrainSeesIndirectStartsAtBoot(t *testing.T) {
	s := unitLab(t)
	const drain = "drain host-a --to host-b --unit leaves --wait"
	for _, name := range []string{"host-a", "host-b"} {
		s.sh(name, `printf '[Service]\nExecStart=sleep infinity\n' >/etc/systemd/system/leaves.service; systemctl daemon-reload`)
	}
	s.sh("host-a", "systemctl start leaves")
	s.prints(drain, 0, "1 moved", "host-a is safe to reboot")

	for _, c := range []struct{ unit, content, reason string }{
		{"leaves.timer", `[Timer]\nOnBootSec=1000d`, "leaves.timer triggers it and is enabled"},
		{"leaves.path", `[Path]\nPathExists=/run/leaves`, "leaves.path triggers it and is enabled"},
		{"leaves.socket", `[Socket]\nListenStream=/run/leaves.sock`, "leaves.socket triggers it and is enabled"},
		{"app.service", `[Unit]\nWants=leaves.service\n[Service]\nExecStart=true`, "it is pulled in by app.service"},
	} {
		s.sh("host-a", `printf '`+c.content+`\n[Install]\nWantedBy=default.target\n' >/etc/systemd/system/`+c.unit+"; systemctl enable "+c.unit)
		s.sh("host-a", hintIn(t, s.prints(drain, 2, c.reason), `run "([^"]*)"`))
		s.prints(drain, 0, "host-a is safe to reboot")
	}

	s.sh("host-a", "systemctl unmask leaves; cd /etc/systemd/system; mv leaves.service.moved leaves.service; systemctl daemon-reload")
	s.prints("undrain host-a --move-back", 0, "moved back")
	s.unitRuns("host-a", "leaves", "sleep")
}
