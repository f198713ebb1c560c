package agent

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/pagurus-project/pagurus/doctor"
	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// Examine runs an agent's start-up probes. It is safe while an agent runs, and leaves nothing behind.
func Examine(ctx context.Context) []doctor.Check {
	slow, err := probe(ctx)
	switch {
	case err != nil && os.Geteuid() != 0:
		return []doctor.Check{doctor.Kernel.Fail("try again with sudo", "probing kernel features requires root")}
	case err != nil:
		return []doctor.Check{doctor.Kernel.Fail(
			"use Linux 6.7 or later (or CONFIG_MEM_SOFT_DIRTY) with cgroup v2, time namespaces and ptrace (kernel.yama.ptrace_scope below 3)", "%v", err)}
	}
	tracker, _ := dirty.Detect() // the probe has seen it work
	checks := []doctor.Check{doctor.Kernel.Pass("ptrace, cgroup v2 and time namespaces are available; dirty page tracking uses %s", tracker)}
	if slow != nil {
		checks = append(checks, doctor.Kernel.Warn("boot Linux 6.8 or later with CONFIG_DEBUG_INFO_BTF, and without lockdown=confidentiality",
			"missing kernel features increase downtime or limit inspection: %v", slow))
	}
	if _, err := hold.Names(); err != nil {
		checks = append(checks, doctor.Kernel.Warn("modprobe nf_tables", "cannot hold packets, so connections cannot be migrated: %v", err))
	}
	return checks
}

// Probe reports what this machine lacks as a source, which needs more than a destination. It leaves nothing behind.
func Probe(ctx context.Context) error {
	_, err := probe(ctx)
	return err
}

// probe also returns what [Engines.Slow] would.
func probe(ctx context.Context) (slow, err error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("freezing and restoring processes requires root: try again with sudo")
	}
	// A migrated process keeps its clocks.
	if _, err := os.Stat("/proc/self/ns/time_for_children"); err != nil {
		return nil, fmt.Errorf("time namespaces are unavailable (they require Linux 5.6 with CONFIG_TIME_NS): %w", err)
	}
	h, err := source.New(ctx, source.HostConfig{})
	if err != nil {
		return nil, err
	}
	return h.Slow, h.Close()
}
