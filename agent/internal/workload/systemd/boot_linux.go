package systemd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
)

const bootProperties = "LoadState,UnitFileState,FragmentPath,SourcePath,WantedBy,RequiredBy,UpheldBy,BoundBy,OnSuccessOf,OnFailureOf,TriggeredBy"

// Prefix implements [sandbox.Booter].
func (Manager) Prefix() string { return migrate.UnitPrefix }

// BootStarts finds the services that systemd would start at boot, itself or through a timer, socket or path unit.
func (Manager) BootStarts(ctx context.Context, names []string) (all []sandbox.BootStart, err error) {
	if !sd.Booted() {
		return nil, nil
	}
	units, err := ShowAll(ctx, bootProperties, names)
	if err != nil {
		return nil, err
	}
	for i, service := range units {
		label := migrate.UnitPrefix + names[i]
		if why, remedy := service.startAtBoot("", ""); why != "" {
			all = append(all, sandbox.BootStart{Workload: label, Reason: "it " + why, Remedy: remedy})
		}
		triggerNames := strings.Fields(service["TriggeredBy"])
		if len(triggerNames) == 0 || service.unavailable() || service.fenced() {
			continue
		}
		triggers, err := ShowAll(ctx, bootProperties, triggerNames)
		if err != nil {
			return nil, err
		}
		for _, trigger := range triggers {
			// An active trigger can also start the service before the reboot.
			if why, remedy := trigger.startAtBoot(service["Id"], " --now"); why != "" {
				all = append(all, sandbox.BootStart{Workload: label, Reason: fmt.Sprintf("%s triggers it and %s", trigger["Id"], why), Remedy: remedy})
			}
		}
	}
	return all, nil
}

// unavailable reports a unit that nothing can start.
func (p properties) unavailable() bool {
	return p["LoadState"] == "masked" || p["LoadState"] == "not-found"
}

// startAtBoot returns why a boot may start a unit, as a predicate, and the command that prevents it, with further flags.
// Any loaded unit that pulls it in counts, except the ignored one: there are too many ways to start that unit to rule it out.
func (p properties) startAtBoot(ignored, flags string) (why, remedy string) {
	unit := migrate.ShellQuote(p["Id"])
	others := slices.DeleteFunc(slices.Sorted(slices.Values(p.related(pullers...))), func(other string) bool { return other == ignored })
	switch {
	case p["UnitFileState"] == "masked-runtime": // systemd does not load the file behind the mask
		return "is masked only until the reboot", "systemctl unmask --runtime " + unit
	case p.unavailable(), p.fenced():
		return "", ""
	case p.enabled():
		return "is enabled", "systemctl disable" + flags + " " + unit
	case len(others) == 0:
		return "", ""
	}
	why, remedy = "is pulled in by "+migrate.Clip(strings.Join(others, ", "), 200), "systemctl mask"+flags+" "+unit
	// A mask is a link at this path, and systemctl does not replace a file with it.
	if path := "/etc/systemd/system/" + p["Id"]; p["FragmentPath"] == path || p["UnitFileState"] == "linked" {
		return why + " (unmask it and restore its file before the service returns)",
			fmt.Sprintf("mv %s %s && %s", migrate.ShellQuote(path), migrate.ShellQuote(path+".moved"), remedy)
	}
	return why + " (unmask it before the service returns)", remedy
}
