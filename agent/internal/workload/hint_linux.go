package workload

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
)

// inspectPlain inspects a process as a plain tree. If that is refused and the process is part of a container or unit,
// the blockers are mostly effects of its sandbox, and one blocker with the command for the workload replaces them.
func (s *Source) inspectPlain(ctx context.Context, c engine.SourceConfig) (engine.Inspection, error) {
	in, err := s.Plain.Inspect(ctx, c)
	reviewPlain(&in, c)
	if err != nil || len(in.Blockers) == 0 || c.Checkpoint || len(c.Options.Users) > 0 {
		return in, err
	}
	owner, err := s.Managers.find(ctx, func(ctx context.Context, f sandbox.Finder) (*sandbox.Found, error) { return f.Owner(ctx, c.PID) })
	switch {
	case err != nil:
		in.Blockers = append(in.Blockers, sandbox.Blocker(fmt.Errorf("checking whether process %d is part of a container or unit: %w", c.PID, err)))
	case owner != nil: // without an inventory, the destination adds no blockers
		in = engine.Inspection{Tree: in.Tree, Objects: in.Objects, Blockers: []migrate.Finding{ownerBlocker(c, owner, in.Blockers)}}
	}
	return in, nil
}

func ownerBlocker(c engine.SourceConfig, owner *sandbox.Found, plain []migrate.Finding) migrate.Finding {
	kind, name, _ := strings.Cut(owner.Label(), "/")
	if owner.Prefix == migrate.ContainerPrefix {
		c.Options.With = nil
	}
	hint := fmt.Sprintf("migrate the %[1]s with `migratectl move --%[1]s %[2]s%[3]s %[4]s`", kind, migrate.ShellQuote(name), workloadFlags(c.Options), migrate.HintRoute)
	code, role := migrate.CodeWorkload, "part"
	if owner.PID == c.PID {
		role = "the main process"
	}
	if slices.ContainsFunc(plain, func(f migrate.Finding) bool { return f.Code == migrate.CodeSupervised }) {
		code = migrate.CodeSupervised
	}
	return migrate.Findingf(code, hint, "process %d is %s of %s %s and cannot migrate without it", c.PID, role, kind, name)
}

// nameInHints rewrites the engine's commands, which name a workload by its PID and lack the user's flags.
func nameInHints(findings []migrate.Finding, pid int, command string) {
	for i := range findings {
		findings[i].Hint = strings.Replace(findings[i].Hint, fmt.Sprintf("`migratectl move %d ", pid), "`"+command+" ", 1)
	}
}

// workloadFlags returns the flags of migratectl move, each after a space, for the options that apply to a workload.
func workloadFlags(o migrate.Options) string {
	var flags strings.Builder
	defaults := migrate.Options{}.WithDefaults()
	o = o.WithDefaults()
	add := func(set bool, format string, args ...any) {
		if set {
			fmt.Fprintf(&flags, " "+format, args...)
		}
	}
	for _, a := range o.WithAddresses {
		add(true, "--with-address %v", a)
	}
	for _, dir := range o.CarryDirectories {
		add(true, "%s", migrate.CarryDirectoryFlag(dir))
	}
	for _, dir := range o.LeaveDirectories {
		add(true, "%s", migrate.LeaveDirectoryFlag(dir))
	}
	add(o.SetAside, migrate.SetAsideFlag)
	add(o.CarryFiles == migrate.CarryOverwrite, "--carry-files=%s", o.CarryFiles)
	for _, pid := range o.With {
		add(true, "--with %d", pid)
	}
	add(o.Mode.Lazy(), "--mode %s", o.Mode)
	add(o.TransferBoot, "--transfer-boot")
	add(o.Rehearse, "--rehearse")
	add(o.Verify, "--verify")
	add(o.Strict, "--strict")
	for _, code := range o.Accept {
		add(true, "--accept %s", code)
	}
	add(o.AllowDegraded, "--allow-degraded")
	add(o.DropConnections, "--drop-connections")
	add(o.AutoConverge, "--auto-converge")
	add(o.AutoConverge && o.MaxThrottle != 0, "--max-throttle %d", o.MaxThrottle)
	add(o.MaxDowntime != defaults.MaxDowntime, "--max-downtime %v", o.MaxDowntime)
	add(o.MaxRounds != defaults.MaxRounds, "--max-rounds %d", o.MaxRounds)
	add(o.BandwidthBytes != 0, "--bandwidth %dB/s", o.BandwidthBytes)
	add(o.Compress != defaults.Compress, "--compress %s", o.Compress)
	add(o.Stdio != defaults.Stdio && o.Stdio != migrate.StdioRelay, "--stdio %s", o.Stdio)
	add(o.Syslog != defaults.Syslog, "--syslog %s", o.Syslog)
	add(o.UnixSockets != defaults.UnixSockets, "--unix-sockets %s", o.UnixSockets)
	add(len(o.IgnoreCPUFeatures) > 0, "--ignore-cpu-features %s", migrate.ShellQuote(strings.Join(o.IgnoreCPUFeatures, ",")))
	return flags.String()
}
