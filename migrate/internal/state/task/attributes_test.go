package task

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
)

// TestCheckThread has threads that want what not every host has. One that lacks it refuses them, and with
// --allow-degraded warns.
func TestCheckThread(t *testing.T) {
	spared := prctlSwitch{get: []uintptr{unix.PR_GET_SPECULATION_CTRL, unix.PR_SPEC_STORE_BYPASS}, control: unix.PR_SPEC_PRCTL}
	own, err := spared.here()
	for _, tt := range []struct {
		name   string
		thread image.Thread
		lacks  bool
		code   migrate.Code
		text   string
	}{
		{"nothing", image.Thread{}, false, "", ""},
		{"speculation", image.Thread{Switches: []image.Switch{{Name: "speculation-store-bypass", Value: unix.PR_SPEC_PRCTL | unix.PR_SPEC_DISABLE}}}, !spared.changes() && (err != nil || !protected(own)), migrate.CodeCPU, "speculation-store-bypass"},
		{"clamps", image.Thread{Scheduling: image.Scheduling{Clamps: true, UtilMax: 100}}, !clampsUtilization(), migrate.CodeDegraded, "between 0 and 100"},
		{"cores", image.Thread{CoreCookie: 1}, errors.Is(coreScheduling(), unix.EINVAL), migrate.CodeDegraded, "core scheduling"},
		{"I/O flusher", image.Thread{IOFlusher: true}, !maySetIOFlusher(), migrate.CodePrivilege, "PR_SET_IO_FLUSHER"},
		{"nodes", image.Thread{Policy: image.MemoryPolicy{Mode: unix.MPOL_BIND, Nodes: 1 << 63}}, true, migrate.CodeDegraded, "NUMA nodes"},
		{"relative nodes", image.Thread{Policy: image.MemoryPolicy{Mode: unix.MPOL_BIND | unix.MPOL_F_RELATIVE_NODES, Nodes: 1 << 63}}, false, "", ""},
		{"label", image.Thread{Label: "/usr/sbin/mysqld (enforce)"}, true, migrate.CodeDegraded, "mysqld"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.thread.TID, tt.thread.Credentials.Bounding = 7, 0
			m := &image.Image{Processes: []image.Process{{PID: 7, Login: image.NoLogin, OOMScoreAdj: 1000, Threads: []image.Thread{tt.thread}}}}
			look := func(accept bool) *kind.Findings {
				c := &kind.Check{Findings: &kind.Findings{}, Consent: migrate.Options{AllowDegraded: accept}.Consent(), Image: m}
				for _, k := range []kind.Process{Scheduling, Cores, mm.MemoryPolicies, IOFlusher, Label, Switches} {
					k.Check(c, &m.Processes[0])
				}
				return c.Findings
			}
			if !tt.lacks {
				kindtest.OnlyBlocker(t, look(false).Blockers, "", "")
				return
			}
			kindtest.OnlyBlocker(t, look(false).Blockers, tt.code, tt.text)
			kindtest.OnlyBlocker(t, look(true).Blockers, "", "")
			kindtest.OnlyBlocker(t, look(true).Warnings, tt.code, tt.text)
		})
	}
}

// What AppArmor and SELinux write of a thread, of which a kernel has one at a time, and when it is judged the same there.
func TestLabels(t *testing.T) {
	const (
		apparmor = "/usr/sbin/mysqld (enforce)\n"
		selinux  = "system_u:system_r:httpd_t:s0\x00"
		free     = "unconfined\n"
	)
	for _, tt := range []struct {
		theirs, own string
		same        bool
	}{
		{apparmor, apparmor, true},
		{apparmor, free, false},
		{apparmor, "", false},
		{selinux, selinux, true},
		{selinux, "system_u:system_r:unconfined_service_t:s0\x00", false},
		{free, free, true},
		{free, "", true},
		{free, apparmor, false},
		{"", free, true}, // a host without such a module
	} {
		if sameLabel(parseLabel([]byte(tt.theirs)), parseLabel([]byte(tt.own))) != tt.same {
			t.Errorf("%q there and %q here: not %v", tt.theirs, tt.own, tt.same)
		}
	}
}

// What kernels with and without utilization clamps say of how threads are scheduled (sched_getattr(2)).
func TestNoteClamps(t *testing.T) {
	for _, tt := range []struct {
		attr   unix.SchedAttr
		clamps bool // the kernel does
		want   image.Scheduling
	}{
		{unix.SchedAttr{}, false, image.Scheduling{}},
		{unix.SchedAttr{Util_max: 1024}, true, image.Scheduling{}},
		{unix.SchedAttr{Policy: unix.SCHED_FIFO, Util_min: 1024, Util_max: 1024}, true, image.Scheduling{}},
		{unix.SchedAttr{Policy: unix.SCHED_FIFO, Util_max: 1024}, true, image.Scheduling{Clamps: true, UtilMax: 1024}},
		{unix.SchedAttr{Util_min: 100, Util_max: 512}, true, image.Scheduling{Clamps: true, UtilMin: 100, UtilMax: 512}},
		{unix.SchedAttr{}, true, image.Scheduling{Clamps: true}},
	} {
		var got image.Scheduling
		if noteClamps(&got, &tt.attr, tt.clamps); got != tt.want {
			t.Errorf("%+v: %+v instead of %+v", tt.attr, got, tt.want)
		}
	}
}
