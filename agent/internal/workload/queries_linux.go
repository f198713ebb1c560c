package workload

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/inventory/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/systemd"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// Label sets the Workload of each process that is the init of a container or the main process of a service, and the Group of containers.
// After an error the labels are incomplete, and must not be used.
func (m *Managers) Label(ctx context.Context, list []migrate.Process) error {
	ctx, cancel := WithQueryTimeout(ctx)
	defer cancel()
	taken := make(map[int]bool)
	for _, finder := range m.finders {
		mains, err := finder.Mains(ctx, slices.DeleteFunc(slices.Clone(list), func(p migrate.Process) bool { return taken[p.PID] }))
		if err == nil {
			err = m.containers.Groups(ctx, mains)
		}
		if err != nil {
			return err
		}
		for _, f := range mains {
			p := &list[slices.IndexFunc(list, func(p migrate.Process) bool { return p.PID == f.PID })]
			if p.Workload, p.Group, taken[f.PID] = f.Label(), f.Group, true; f.Infra {
				p.Role = migrate.RoleSystem
			}
			if strings.HasPrefix(f.Group, migrate.UnitPrefix) { // that service migrates with its container
				taken[f.Supervisor] = true
			}
		}
	}
	return nil
}

// AddressUses reports which of the labelled processes serve the service addresses, also through published ports.
func (m *Managers) AddressUses(ctx context.Context, list []migrate.Process, service []netip.Addr) (survey.Uses, error) {
	if len(service) == 0 {
		return nil, nil
	}
	published, err := m.publishedBy(ctx, list)
	if err != nil {
		return nil, err
	}
	return survey.Addresses(list, service, published)
}

// publishedBy returns the ports of the containers in a list, by the PID of their init.
func (m *Managers) publishedBy(ctx context.Context, list []migrate.Process) (map[int][]survey.Port, error) {
	published := make(map[int][]survey.Port)
	for _, p := range list {
		if !p.IsContainer() {
			continue
		}
		found, err := m.find(ctx, func(ctx context.Context, f sandbox.Finder) (*sandbox.Found, error) { return f.Select(ctx, p.PID, nil) })
		if found != nil {
			published[p.PID], err = m.publishedPorts(ctx, found)
		}
		if err != nil {
			return nil, err
		}
	}
	return published, nil
}

// LocalUses reports, by PID, how the labelled processes depend on each other.
func (m *Managers) LocalUses(ctx context.Context, list []migrate.Process) (map[int]*migratev1.ProcessUse, error) {
	list = slices.DeleteFunc(slices.Clone(list), func(p migrate.Process) bool { return p.Role.Ignored() })
	pids := convert.Each(list, func(p migrate.Process) int { return p.PID })
	published, err := m.publishedBy(ctx, list)
	if err != nil {
		return nil, err
	}
	local, err := survey.ReadLocal(pids, published)
	if err != nil {
		return nil, err
	}
	uses := make(map[int]*migratev1.ProcessUse)
	for _, p := range list {
		exposed, listens := local.Exposed[p.PID]
		uses[p.PID] = &migratev1.ProcessUse{Listens: listens, Exposed: exposed, PrivateFiles: strings.HasPrefix(p.Workload, migrate.UnitPrefix) && systemd.HasPrivateFiles(p.PID)}
	}
	ties, err := local.Ties(pids)
	for _, t := range ties {
		uses[t.Client].LocalServers = appendNew(uses[t.Client].LocalServers, []int32{int32(t.Server)})
	}
	return uses, err
}

// DirectoryUses reports, by PID, which of the directories the labelled processes use or declare.
func (m *Managers) DirectoryUses(ctx context.Context, list []migrate.Process, dirs []string) (map[int][]string, error) {
	declared := make(map[int][]string)
	for name, manager := range m.byName {
		if declarer, ok := manager.(sandbox.Declarer); ok && len(dirs) > 0 {
			found, err := declarer.DeclaredDirectories(ctx, list)
			if err != nil {
				return nil, fmt.Errorf("asking %s for the directories of its services: %w", name, err)
			}
			maps.Copy(declared, found)
		}
	}
	return survey.Directories(list, dirs, declared)
}

// Each workload that has left the host and not returned has an empty file, departed/MANAGER/NAME.

func (m *Managers) departed(manager string) string {
	return filepath.Join(m.host.Dir, "departed", manager)
}

func (m *Managers) noteDeparture(_ sandbox.Manager, member *sandbox.Member) error {
	if err := os.MkdirAll(m.departed(member.Manager), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(m.departed(member.Manager), member.Name), nil, 0o600)
}

func (m *Managers) noteArrival(member *sandbox.Member) error {
	return procfs.UnlessGone(os.Remove(filepath.Join(m.departed(member.Manager), member.Name)))
}

// BootStarts finds the departed workloads that the next boot would start. departed are labels in addition to those
// that the agent has recorded. Workloads whose labels are in running are not second copies, and are skipped.
func (m *Managers) BootStarts(ctx context.Context, departed, running []string) (all []sandbox.BootStart, err error) {
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(m.byName))) {
		manager, ok := m.byName[name].(sandbox.Booter)
		if !ok {
			continue
		}
		entries, err := os.ReadDir(m.departed(name))
		if procfs.UnlessGone(err) != nil {
			return nil, err
		}
		names := convert.Each(entries, fs.DirEntry.Name)
		for _, label := range departed {
			if workload, ok := strings.CutPrefix(label, manager.Prefix()); ok && !slices.Contains(names, workload) {
				names = append(names, workload)
			}
		}
		names = slices.DeleteFunc(names, func(n string) bool { return !sandbox.ValidName(n) || slices.Contains(running, manager.Prefix()+n) })
		if len(names) == 0 {
			continue
		}
		found, err := manager.BootStarts(ctx, names)
		if err != nil {
			return nil, fmt.Errorf("asking %s what it starts at boot: %w", name, err)
		}
		all = append(all, found...)
	}
	return all, nil
}
