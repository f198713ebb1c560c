package agent

import (
	"net/netip"
	"os"

	"github.com/pagurus-project/pagurus/migrate/resource"
)

// wildcardAddresses returns the result of resource.WildcardAddresses for an InspectResponse.
func wildcardAddresses(in Inspection, service []netip.Prefix) (served, ambiguous []string, err error) {
	if in.Inventory == nil {
		return nil, nil, nil
	}
	// The agent duplicates the sockets of processes that it inspects.
	pids := []int{os.Getpid()}
	for _, p := range in.Tree {
		pids = append(pids, p.PID)
	}
	alone, shared, err := resource.WildcardAddresses(in.Inventory.HostView(), service, pids)
	for _, p := range alone {
		served = append(served, p.String())
	}
	for _, p := range shared {
		ambiguous = append(ambiguous, p.String())
	}
	return served, ambiguous, err
}
