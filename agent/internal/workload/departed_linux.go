package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/migrate"
)

// Each workload that has left the host and not returned has an empty file, departed/MANAGER/NAME.

func (h *Host) departed(manager string) string { return filepath.Join(h.Dir, "departed", manager) }

// NoteDeparture records that a workload runs on another host now.
func (h *Host) NoteDeparture(in *Instance) error {
	if err := os.MkdirAll(h.departed(in.Manager), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(h.departed(in.Manager), in.Name), nil, 0o600)
}

// NoteArrival undoes NoteDeparture.
func (h *Host) NoteArrival(in *Instance) error {
	return unlessGone(os.Remove(filepath.Join(h.departed(in.Manager), in.Name)))
}

// A BootStart is a workload that has left this host, and that the next boot would start. Remedy is a shell command.
type BootStart struct{ Workload, Reason, Remedy string }

// BootStarts finds them. units are further workloads that have left. Those in running are not second copies, and are skipped.
func (h *Host) BootStarts(ctx context.Context, units, running []string) (all []BootStart, err error) {
	for _, m := range []struct {
		manager string
		find    func(context.Context, []string) ([]BootStart, error)
	}{{Systemd, unitsAtBoot}, {Docker, dockerAtBoot}, {Podman, podmanAtBoot}} {
		var names []string
		entries, err := os.ReadDir(h.departed(m.manager))
		if unlessGone(err) != nil {
			return nil, err
		}
		for _, e := range entries {
			names = append(names, e.Name())
		}
		for _, unit := range units {
			if name, ok := strings.CutPrefix(unit, migrate.UnitPrefix); ok && m.manager == Systemd && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
		names = slices.DeleteFunc(names, func(name string) bool {
			return !validName.MatchString(name) || slices.Contains(running, (&Found{Manager: m.manager, Name: name}).Label())
		})
		if len(names) == 0 {
			continue
		}
		found, err := m.find(ctx, names)
		if err != nil {
			return nil, fmt.Errorf("asking %s what it starts at boot: %w", m.manager, err)
		}
		all = append(all, found...)
	}
	return all, nil
}

// showAll returns some properties of each unit, in the same order.
func showAll(ctx context.Context, wanted string, units []string) (all []properties, err error) {
	text, err := systemctl(ctx, append([]string{"show", "--property=Id," + wanted, "--"}, units...)...)
	if err != nil {
		return nil, err
	}
	for unit := range strings.SplitSeq(text, "\n\n") {
		all = append(all, parseProperties(unit))
	}
	if len(all) != len(units) || slices.ContainsFunc(all, func(p properties) bool { return p["Id"] == "" }) {
		return nil, errors.New("systemctl show did not report every unit")
	}
	return all, nil
}

// A migration removes its container from the source, so the next two find one that has been created again.

func dockerAtBoot(ctx context.Context, names []string) (all []BootStart, err error) {
	if pids, err := daemons("dockerd"); len(pids) == 0 {
		return nil, err
	}
	for _, name := range names {
		var c dockerInspection
		found, err := dockerFind(ctx, "/containers/"+name+"/json", &c)
		if err != nil {
			return nil, err
		}
		if policy := field[string](field[object](c.HostConfig, "RestartPolicy"), "Name"); found && c.Name == "/"+name && cmp.Or(policy, "no") != "no" {
			all = append(all, BootStart{migrate.ContainerPrefix + name, "its restart policy is " + policy, "docker update --restart=no " + migrate.ShellQuote(name)})
		}
	}
	return all, nil
}

// podmanAtBoot goes by podman-restart.service, which starts containers of the default store.
func podmanAtBoot(ctx context.Context, names []string) (all []BootStart, err error) {
	if _, err := lookPath(Podman); err != nil || !exists(systemdDir) {
		return nil, nil //nolint:nilerr // it has been uninstalled
	}
	service, err := showAll(ctx, "UnitFileState", []string{"podman-restart.service"})
	if err != nil || service[0]["UnitFileState"] != "enabled" {
		return nil, err
	}
	text, err := output(ctx, Podman, "ps", "--all", "--filter=restart-policy=always", "--format={{.Names}}")
	for name := range strings.FieldsSeq(text) {
		if slices.Contains(names, name) {
			all = append(all, BootStart{migrate.ContainerPrefix + name, "its restart policy is always", "podman rm " + migrate.ShellQuote(name)})
		}
	}
	return all, err
}
