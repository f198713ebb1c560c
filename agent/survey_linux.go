package agent

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// survey answers a drain's questions about the listed processes.
func (a *Agent) survey(ctx context.Context, req *migratev1.SurveyRequest, list []migrate.Process) (*migratev1.Survey, error) {
	ctx, cancel := withManagerTimeout(ctx, labelTimeout)
	defer cancel()
	var service []netip.Addr
	for _, text := range req.GetAddresses() {
		address, err := netip.ParseAddr(text)
		if err != nil {
			return nil, err
		}
		service = append(service, address)
	}
	addresses, err := addressUses(ctx, list, service)
	if err != nil {
		return nil, err
	}
	directories, err := directoryUses(ctx, list, req.GetDirectories())
	if err != nil {
		return nil, err
	}
	resp := &migratev1.Survey{}
	for _, p := range list {
		use := &migratev1.ProcessUse{Pid: int32(p.PID), Directories: directories[p.PID]}
		for address, evidence := range addresses[p.PID] {
			use.Addresses = append(use.Addresses, &migratev1.AddressUse{Address: address.String(), Evidence: evidence})
		}
		if len(use.Addresses)+len(use.Directories) > 0 {
			resp.Uses = append(resp.Uses, use)
		}
	}
	if source, ok := a.config.Source.(managedSource); ok && req.GetBoot() {
		var running []string
		for _, p := range list {
			running = append(running, p.Workload)
		}
		starts, err := source.BootStarts(ctx, req.GetDeparted(), running)
		if err != nil {
			return nil, err
		}
		for _, b := range starts {
			resp.BootStarts = append(resp.BootStarts, &migratev1.BootStart{Workload: text(b.Workload), Reason: text(b.Reason), Remedy: text(b.Remedy)})
		}
	}
	return resp, nil
}

func addressUses(ctx context.Context, list []migrate.Process, service []netip.Addr) (survey.Uses, error) {
	published := make(map[int][]survey.Port)
	for _, p := range list {
		if len(service) == 0 || !p.IsContainer() {
			continue
		}
		ports, err := workload.PublishedPorts(ctx, p.PID)
		if err != nil {
			return nil, err
		}
		for _, port := range ports {
			published[p.PID] = append(published[p.PID], survey.Port(port))
		}
	}
	return survey.Addresses(list, service, published)
}

func directoryUses(ctx context.Context, list []migrate.Process, dirs []string) (map[int][]string, error) {
	if len(dirs) == 0 {
		return nil, nil
	}
	declared, err := workload.DeclaredDirectories(ctx, list)
	if err != nil {
		return nil, fmt.Errorf("asking systemd for the directories of its services: %w", err)
	}
	return survey.Directories(list, dirs, declared)
}

// addressesLeftBehind warns of the service addresses that stay although they lead to a published port of a container.
func addressesLeftBehind(ctx context.Context, found *workload.Found, service, along []netip.Prefix) (warnings []migrate.Finding, err error) {
	var staying []netip.Addr
	for _, p := range service {
		if !slices.Contains(along, p) {
			staying = append(staying, p.Addr())
		}
	}
	if len(staying) == 0 || found.Manager == workload.Systemd {
		return nil, nil
	}
	init, _, err := process(found.PID)
	if err != nil {
		return nil, err
	}
	init.Workload = found.Label()
	monitor, _, err := process(init.PPID)
	if err != nil {
		return nil, err
	}
	list, err := survey.Classify([]migrate.Process{monitor, init})
	if err != nil {
		return nil, err
	}
	uses, err := addressUses(ctx, list, staying)
	for _, a := range staying {
		if uses[init.PID][a] >= migratev1.Evidence_EVIDENCE_WILDCARD {
			warnings = append(warnings, migrate.Findingf(migrate.CodeAddressStays, fmt.Sprintf("if clients reach this container at that address, add --with-address %v", a),
				"the container has a published port, but service address %v is not migrated", a))
		}
	}
	return warnings, err
}
