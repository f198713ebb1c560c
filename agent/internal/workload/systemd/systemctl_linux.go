package systemd

import (
	"context"
	"errors"
	"fmt"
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

// related returns the units that a unit has any of some dependencies on.
func (p properties) related(dependencies ...string) (units []string) {
	for _, dependency := range dependencies {
		for word := range strings.FieldsSeq(p[dependency]) {
			if unquoted, err := strconv.Unquote(word); err == nil { // a name with a backslash is quoted
				word = unquoted
			}
			units = appendNew(units, word)
		}
	}
	return units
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

// showMatching returns some properties of the loaded units that match patterns, and of the units with those names.
func showMatching(ctx context.Context, wanted string, patterns ...string) (all []properties, err error) {
	text, err := Systemctl(ctx, append([]string{"show", "--property=Id," + wanted, "--"}, patterns...)...)
	if err != nil {
		return nil, err
	}
	for unit := range strings.SplitSeq(text, "\n\n") {
		all = append(all, sd.ParseProperties(unit))
	}
	return all, nil
}

// ShowAll returns some properties of each unit, in the same order.
func ShowAll(ctx context.Context, wanted string, units []string) ([]properties, error) {
	all, err := showMatching(ctx, wanted, units...)
	if err == nil && (len(all) != len(units) || slices.ContainsFunc(all, func(p properties) bool { return p["Id"] == "" })) {
		return nil, errors.New("systemctl show did not report every unit")
	}
	return all, err
}

// showEach is ShowAll by name, for any number of units.
func showEach(ctx context.Context, wanted string, units []string) (map[string]properties, error) {
	if len(units) == 0 {
		return nil, nil
	}
	all, err := ShowAll(ctx, wanted, units)
	byName := make(map[string]properties)
	for i, p := range all {
		byName[units[i]] = p
	}
	return byName, err
}
