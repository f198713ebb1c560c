// Package inventory describes the host and its processes to the coordinators, from /proc and the workloads' managers.
// It only reads, and never stops a process. Any goroutine may call it.
package inventory

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/hook"
	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/inventory/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/relay"
	"github.com/pagurus-project/pagurus/internal/procfs"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/migrate/target"
	"github.com/pagurus-project/pagurus/parasite"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// A Host lists the processes of this machine.
type Host struct {
	Workloads *workload.Managers
	// Busy returns the migration that a process is in, or "".
	Busy func(pid int) string
	// ChecksBoot is false if the agent has a substitute engine, which keeps no record of departed workloads.
	ChecksBoot bool
}

// ownPrograms are never migrated. The last three have no file: they keep streams, userfaultfds and the systemd scope open.
var ownPrograms = []string{"migrate-agent", "migrate-coordinator", "memfd:" + relay.KeeperName, "memfd:" + target.PagerName, "memfd:" + sd.ScopeAnchor}

// OwnDaemon reports whether a process is part of Pagurus, and names its program.
func OwnDaemon(pid int) (program string, own bool) {
	exe, err := procfs.Process{PID: pid}.Link("exe")
	if err != nil {
		return "", pid == os.Getpid()
	}
	exe, _ = procfs.CutDeleted(exe) // after an upgrade
	program = filepath.Base(exe)
	return program, pid == os.Getpid() || slices.Contains(ownPrograms, program) || isNamed(pid, resource.StandInName)
}

func isNamed(pid int, name string) bool {
	stat, err := procfs.Process{PID: pid}.Stat()
	return err == nil && stat.Command == name
}

// isProbe reports an empty process in which the engine briefly tests a feature.
func isProbe(pid int) bool {
	exe, err := procfs.Process{PID: pid}.Link("exe")
	return errors.Is(err, os.ErrNotExist) || errors.Is(err, procfs.ErrGone) || strings.HasPrefix(exe, "/memfd:"+parasite.ShellName+" ")
}

func exited(state string) bool { return state == "Z" || state == "X" }

// Processes lists the candidates for migration. Only an inspection finds out whether one can migrate.
func (h *Host) Processes(ctx context.Context) (list []migrate.Process, err error) {
	pids, err := procfs.All()
	if err != nil {
		return nil, fmt.Errorf("listing processes: %w", err)
	}
	for _, pid := range pids {
		if _, own := OwnDaemon(pid); own || pid == 1 || isNamed(pid, resource.InitName) {
			continue
		}
		p, kernel, err := survey.Read(pid)
		if procfs.Gone(err) || kernel || exited(p.State) {
			continue
		}
		if err != nil && p.PID == 0 { // otherwise only details are missing
			return nil, fmt.Errorf("listing process %d: %w", pid, err)
		}
		if p.Migration = h.Busy(pid); p.Migration != "" || !isProbe(pid) {
			list = append(list, p)
		}
	}
	var own []migrate.Process // hooks, managers' commands and their descendants, which a drain must not migrate
	for _, p := range list {
		if hook.Is(p) || command.Is(p) {
			own = append(own, migrate.Tree(list, p.PID)...)
		}
	}
	list = slices.DeleteFunc(list, func(p migrate.Process) bool { return slices.Contains(own, p) })
	if err := h.Workloads.Label(ctx, list); err != nil {
		return nil, err
	}
	return survey.Classify(list)
}

// Survey answers a drain's questions about the listed processes.
func (h *Host) Survey(ctx context.Context, req *migratev1.SurveyRequest, list []migrate.Process) (*migratev1.Survey, error) {
	ctx, cancel := workload.WithQueryTimeout(ctx)
	defer cancel()
	service, err := convert.Parse(req.GetAddresses(), netip.ParseAddr)
	if err != nil {
		return nil, errors.New(status.Convert(err).Message())
	}
	addresses, err1 := h.Workloads.AddressUses(ctx, list, service)
	directories, err2 := h.Workloads.DirectoryUses(ctx, list, req.GetDirectories())
	var ties map[int]*migratev1.ProcessUse
	if req.GetTies() {
		ties, err = h.Workloads.LocalUses(ctx, list)
	}
	if err := cmp.Or(err, err1, err2); err != nil {
		return nil, err
	}
	resp := &migratev1.Survey{}
	for _, p := range list {
		use := cmp.Or(ties[p.PID], new(migratev1.ProcessUse))
		use.Pid, use.Directories = int32(p.PID), directories[p.PID]
		for address, evidence := range addresses[p.PID] {
			use.Addresses = append(use.Addresses, &migratev1.AddressUse{Address: address.String(), Evidence: evidence})
		}
		if len(use.Addresses)+len(use.Directories)+len(use.LocalServers) > 0 || use.Listens || use.PrivateFiles {
			resp.Uses = append(resp.Uses, use)
		}
	}
	if !h.ChecksBoot || !req.GetBoot() {
		return resp, nil
	}
	starts, err := h.Workloads.BootStarts(ctx, req.GetDeparted(), convert.Each(list, func(p migrate.Process) string { return p.Workload }))
	for _, b := range starts {
		resp.BootStarts = append(resp.BootStarts, &migratev1.BootStart{Workload: convert.Text(b.Workload), Reason: convert.Text(b.Reason), Remedy: convert.Text(b.Remedy)})
	}
	return resp, err
}

// QuickCheck finds the blockers that /proc shows, and reports true if there are none. busy is the migration that the process is in.
func QuickCheck(host string, pid int, busy string) (in engine.Inspection, ok bool) {
	block := func(code migrate.Code, hint, format string, args ...any) {
		in.Blockers = append(in.Blockers, migrate.Findingf(code, hint, format, args...))
	}
	status, err := procfs.Process{PID: pid}.Status()
	switch {
	case pid < 1, errors.Is(err, procfs.ErrGone) || errors.Is(err, os.ErrNotExist):
		block(migrate.CodeNoSuchProcess, "see migratectl ps", "there is no process %d on %s", pid, host)
	case err != nil:
		block(migrate.CodeProcessVanished, "try again", "inspecting process %d on %s: %v", pid, host, err)
	case status.TGID != pid:
		block(migrate.CodeNoSuchProcess, fmt.Sprintf("use the process ID, %d", status.TGID), "%d is a thread of process %d on %s", pid, status.TGID, host)
	}
	if len(in.Blockers) > 0 {
		return in, false
	}
	p, kernel, err := survey.Read(pid)
	if p.Host = host; err == nil {
		in.Tree = []migrate.Process{p}
	}
	switch {
	case pid == 1:
		block(migrate.CodeInit, "init cannot be migrated; choose one of its descendants", "process 1 is the init process of %s", host)
	case kernel:
		block(migrate.CodeKernelThread, "choose a user-space process", "process %d (%s) is a kernel thread", pid, status.Name)
	case exited(string(status.State)):
		block(migrate.CodeZombie, fmt.Sprintf("it is a zombie that its parent, process %d, has not reaped; choose a running process", status.PPID),
			"process %d (%s) has exited", pid, status.Name)
	}
	if len(in.Blockers) > 0 {
		return in, false
	}
	if isNamed(pid, resource.StandInName) {
		block(migrate.CodeOwnDaemon, "specify the process's current host with --from", "process %d has already moved from %s; this PID is a proxy for its parent and standard streams", pid, host)
	} else if program, own := OwnDaemon(pid); own {
		block(migrate.CodeOwnDaemon, "start a separate daemon on the other host instead", "process %d (%s) is a Pagurus daemon", pid, program)
	}
	if busy != "" {
		in.Blockers = append(in.Blockers, migrate.Busy(busy, host, pid))
	} else if status.TracerPID != 0 {
		block(migrate.CodeTraced, "detach the debugger", "process %d (%s) is traced by process %d", pid, status.Name, status.TracerPID)
	}
	return in, len(in.Blockers) == 0
}
