package fleet

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// surveyTimeout allows for queries of systemd and container runtimes on a slow host.
const surveyTimeout = 2 * time.Minute

// maxBootStartBytes bounds each text of a BootStart.
const maxBootStartBytes = 400

// Questions are what a survey asks a host, besides its processes.
type Questions struct {
	Addresses   []netip.Prefix
	Directories []string
	Boot        bool     // report the BootStarts
	Departed    []string // units that have left, and that the agent may have no record of
	Ties        bool     // report LocalServers, Exposed and PrivateFiles
}

// Evidence is why a process may serve an address. A higher value is stronger.
type Evidence = migratev1.Evidence

// The kinds of evidence, which agent.proto describes.
const (
	HostPort = migratev1.Evidence_EVIDENCE_HOST_PORT
	Wildcard = migratev1.Evidence_EVIDENCE_WILDCARD
	Recent   = migratev1.Evidence_EVIDENCE_RECENT
	Bound    = migratev1.Evidence_EVIDENCE_BOUND
)

// A Survey is a host's answer to Questions.
type Survey struct {
	Processes []migrate.Process // by PID
	// Answered is false for an agent of an earlier release, which only lists its processes.
	Answered    bool
	Addresses   map[netip.Addr]map[int]Evidence // then by PID
	Directories map[string]map[int]bool         // likewise
	BootStarts  []BootStart
	// These are by PID, as ProcessUse in agent.proto describes them. Exposed has only the processes with listeners.
	LocalServers          map[int][]int
	Exposed, PrivateFiles map[int]bool
}

// A BootStart is a workload that has left a host, and that the host would start at boot. Remedy is a shell command.
type BootStart struct{ Workload, Reason, Remedy string }

// Survey lists a host's processes and asks the questions. Its errors are those of [Fleet.ProcessesOf].
func (f *Fleet) Survey(ctx context.Context, host string, q Questions) (s Survey, err error) {
	if err := f.Has(host); err != nil {
		return s, err
	}
	req := &migratev1.SurveyRequest{Directories: q.Directories, Boot: q.Boot, Departed: q.Departed, Ties: q.Ties}
	for _, p := range q.Addresses {
		req.Addresses = append(req.Addresses, p.Addr().String())
	}
	errs := f.ask(ctx, f.agents(func(name string) bool { return name == host }), surveyTimeout, func(ctx context.Context, _ int, agent migratev1.AgentClient) error {
		resp, err := agent.ListProcesses(ctx, &migratev1.ListProcessesRequest{Survey: req})
		if s = surveyOf(resp, host); len(s.Processes) < len(resp.GetProcesses()) {
			return errors.New("it has too many processes to list")
		}
		return err
	})
	if err := cmp.Or(errs...); err != nil {
		return Survey{}, &SilentError{host, err}
	}
	return s, nil
}

func surveyOf(resp *migratev1.ListProcessesResponse, host string) Survey {
	s := Survey{
		Processes: scheduler.Processes(resp.GetProcesses(), host), Answered: resp.GetSurvey() != nil,
		Addresses: make(map[netip.Addr]map[int]Evidence), Directories: make(map[string]map[int]bool),
		LocalServers: make(map[int][]int), Exposed: make(map[int]bool), PrivateFiles: make(map[int]bool),
	}
	slices.SortFunc(s.Processes, func(a, b migrate.Process) int { return cmp.Compare(a.PID, b.PID) })
	for _, use := range resp.GetSurvey().GetUses() {
		pid := int(use.GetPid())
		if s.LocalServers[pid], s.PrivateFiles[pid] = migrate.ConvertPIDs[int](use.GetLocalServers()), use.GetPrivateFiles(); use.GetListens() {
			s.Exposed[pid] = use.GetExposed()
		}
		for _, at := range use.GetAddresses() {
			a, _ := netip.ParseAddr(at.GetAddress()) // an invalid address is never looked up
			if s.Addresses[a] == nil {
				s.Addresses[a] = make(map[int]Evidence)
			}
			s.Addresses[a][pid] = min(max(s.Addresses[a][pid], at.GetEvidence()), Bound)
		}
		for _, dir := range use.GetDirectories() {
			if s.Directories[dir] == nil {
				s.Directories[dir] = make(map[int]bool)
			}
			s.Directories[dir][pid] = true
		}
	}
	clip := func(text string) string { return migrate.Clip(text, maxBootStartBytes) }
	for _, b := range resp.GetSurvey().GetBootStarts() {
		s.BootStarts = append(s.BootStarts, BootStart{clip(b.GetWorkload()), clip(b.GetReason()), clip(b.GetRemedy())})
	}
	return s
}
