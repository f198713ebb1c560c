package agent

import (
	"context"
	"os"

	"github.com/pagurus-project/pagurus/doctor"
	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// Examine tries on this kernel what an agent tries when it starts, also beside one that runs. Nothing is left behind.
func Examine(ctx context.Context) []doctor.Check {
	slow, err := probe(ctx)
	switch {
	case err != nil && os.Geteuid() != 0:
		return []doctor.Check{doctor.Kernel.Fail("try again with sudo", "it takes root to try what the kernel can do")}
	case err != nil:
		return []doctor.Check{doctor.Kernel.Fail(
			"it takes Linux 6.7 or CONFIG_MEM_SOFT_DIRTY, cgroup v2, time namespaces, and ptrace (kernel.yama.ptrace_scope below 3)", "%v", err)}
	}
	tracker, _ := dirty.Detect() // the probe has seen it work
	checks := []doctor.Check{doctor.Kernel.Pass("ptrace, cgroup v2 and time namespaces are there; written pages are found by %s", tracker)}
	if slow != nil {
		checks = append(checks, doctor.Kernel.Warn("boot Linux 6.8 or later with CONFIG_DEBUG_INFO_BTF, and without lockdown=confidentiality",
			"freezes take longer than they need to, or less of a process is seen: %v", slow))
	}
	if _, err := hold.Names(); err != nil {
		checks = append(checks, doctor.Kernel.Warn("modprobe nf_tables", "packets cannot be held, so no connection moves: %v", err))
	}
	return checks
}
