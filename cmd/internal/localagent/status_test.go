package localagent

import "testing"

func TestStatusOfUnit(t *testing.T) {
	for _, c := range []struct {
		active, sub, job string
		want             State
	}{
		{"inactive", "dead", "", Stopped},
		{"failed", "failed", "", Stopped},
		{"inactive", "dead", "97", Starting}, // the boot has not reached it
		{"activating", "start", "97", Starting},
		{"activating", "auto-restart", "", Starting},
		{"deactivating", "stop-sigterm", "97", Starting},
		{"active", "running", "", Stopped}, // it serves another socket
	} {
		if got := statusOfUnit(map[string]string{"ActiveState": c.active, "SubState": c.sub, "Job": c.job}); got.State != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
