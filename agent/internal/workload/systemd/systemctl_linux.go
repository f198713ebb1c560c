package systemd

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
)

// Systemctl runs systemctl, and returns its output.
func Systemctl(ctx context.Context, args ...string) (string, error) {
	if !sd.Booted() {
		return "", sandbox.Refusef("choose a host that runs systemd", "systemd does not manage the host")
	}
	return command.Output(ctx, "systemctl", append([]string{"--no-ask-password"}, args...)...)
}

// properties are those of systemctl show.
type properties map[string]string

func show(ctx context.Context, unit string) (properties, error) {
	text, err := Systemctl(ctx, "show", "--", unit)
	p := properties(sd.ParseProperties(text))
	if err == nil && p["ActiveState"] == "" {
		err = fmt.Errorf("systemctl show did not report the state of %s", unit)
	}
	return p, err
}

func (p properties) stopped() bool {
	return p["ActiveState"] == "inactive" || p["ActiveState"] == "failed"
}

func (p properties) digest() (string, error) {
	dropIns := slices.DeleteFunc(strings.Fields(p["DropInPaths"]), func(path string) bool { return filepath.Base(path) == dropInName })
	return command.Digest(append([]string{p["FragmentPath"]}, dropIns...)...)
}

// MainPIDs returns the main processes of the services that match names or patterns. A service without one has 0.
func MainPIDs(ctx context.Context, units ...string) (map[string]int, error) {
	text, err := Systemctl(ctx, append([]string{"show", "--property=Id,MainPID", "--"}, units...)...)
	if err != nil {
		return nil, err
	}
	all := make(map[string]int)
	for unit := range strings.SplitSeq(text, "\n\n") {
		p := sd.ParseProperties(unit)
		if all[p["Id"]], err = strconv.Atoi(p["MainPID"]); err != nil {
			return nil, fmt.Errorf("systemctl show did not report a main process: %w", err)
		}
	}
	return all, nil
}

// MainPID returns the main process of a service, or 0.
func MainPID(ctx context.Context, unit string) (int, error) {
	text, err := Systemctl(ctx, "show", "--property=MainPID", "--value", "--", unit)
	if err != nil {
		return 0, err
	}
	pid, err := strconv.Atoi(text)
	if err != nil {
		return 0, fmt.Errorf("systemctl show did not report the main process of %s: %w", unit, err)
	}
	return pid, nil
}

// ShowAll returns some properties of each unit, in the same order.
func ShowAll(ctx context.Context, wanted string, units []string) (all []properties, err error) {
	text, err := Systemctl(ctx, append([]string{"show", "--property=Id," + wanted, "--"}, units...)...)
	if err != nil {
		return nil, err
	}
	for unit := range strings.SplitSeq(text, "\n\n") {
		all = append(all, sd.ParseProperties(unit))
	}
	if len(all) != len(units) || slices.ContainsFunc(all, func(p properties) bool { return p["Id"] == "" }) {
		return nil, errors.New("systemctl show did not report every unit")
	}
	return all, nil
}
