package machines

import (
	"strings"
	"testing"
)

// The base system never keeps a host from being safe to reboot. Any other service does, also from its boot after it
// has left, and each hint removes the obstacle.
func testDrain(t *testing.T, c cluster) {
	c.both(`cd /etc/systemd/system
		for unit in stays leaves; do
			printf '[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n' >$unit.service
		done`)
	c.a.sh("systemctl enable --now stays leaves")
	const drain = "migratectl drain host-a --wait"
	out := c.a.fails(2, drain)
	for _, flag := range []string{"--unit stays", "--unit leaves"} {
		if !strings.Contains(out, flag) {
			t.Errorf("the drain does not name %s", flag)
		}
	}
	c.a.sh(hint(t, out, `(?m)^\s*(migratectl policy set .*--unit stays.*--restartable)$`))
	out = c.a.fails(2, drain+" --unit leaves --transfer-boot=false")
	c.a.sh(hint(t, out, `(systemctl disable [\w.]+)`))
	if out := c.a.sh(drain); !strings.Contains(out, "host-a is safe to reboot") {
		t.Error("the drain does not call the host safe")
	}
	c.b.want("systemctl is-active leaves", "active")
	c.a.sh("migratectl undrain host-a --move-back")
	c.a.want("systemctl is-active stays leaves", "active\nactive")
	c.a.sh("systemctl disable --now stays leaves")
}
