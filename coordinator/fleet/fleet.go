// Package fleet asks hosts what they are and what runs on them. It keeps nothing and changes nothing. Its methods may be called from
// any goroutine.
package fleet

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// A list is better short of a host than late; an answer about one host is worth waiting for. Listing processes
// asks the host's systemd and Docker, which can take many seconds. A lost host fails sooner, in the transport.
const (
	listPatience = 10 * time.Second
	hostPatience = time.Minute
)

// A Fleet is all hosts whose agents have been heard of.
type Fleet struct {
	Agents    scheduler.Agents
	Members   func() []member.Member
	Unsettled func() []migrate.Record
	Settings  *settings.Store
	// MinTimeout extends shorter default timeouts for an agent's response.
	MinTimeout time.Duration
}

func (f *Fleet) agents(wanted func(host string) bool) []member.Member {
	return slices.DeleteFunc(f.Members(), func(m member.Member) bool { return m.Role != trust.RoleAgent || !wanted(m.Name) })
}

// Has says that there is no such host, by [scheduler.ErrNoSuchHost], or that nothing has been heard of it yet.
func (f *Fleet) Has(host string) error {
	if len(f.agents(func(name string) bool { return name == host })) > 0 {
		return nil
	}
	_, err := f.Agents.Agent(host)
	return cmp.Or(err, fmt.Errorf("%s: %w", host, scheduler.ErrNoSuchHost))
}

// ask asks the agents of some hosts at once.
func (f *Fleet) ask(ctx context.Context, agents []member.Member, patience time.Duration, ask func(ctx context.Context, i int, agent migratev1.AgentClient) error) []error {
	ctx, cancel := context.WithTimeout(ctx, max(patience, f.MinTimeout))
	defer cancel()
	errs := make([]error, len(agents))
	var wg sync.WaitGroup
	for i, m := range agents {
		if m.Status != member.Alive {
			errs[i] = fmt.Errorf("%s is %s", m.Name, m.Status)
			continue
		}
		wg.Go(func() {
			agent, err := f.Agents.Agent(m.Name)
			if err == nil {
				err = ask(ctx, i, agent)
			}
			errs[i] = err
		})
	}
	wg.Wait()
	return errs
}

// Hosts are the wanted ones by name. One that has not answered has no CPUs.
func (f *Fleet) Hosts(ctx context.Context, wanted func(host string) bool) []migrate.Host {
	migrations := make(map[string]int)
	for _, r := range f.Unsettled() {
		if migrations[r.From]++; r.To != r.From {
			migrations[r.To]++
		}
	}
	agents := f.agents(wanted)
	hosts := make([]migrate.Host, len(agents))
	for i, m := range agents {
		address, _, _ := net.SplitHostPort(m.Meta.GRPC)
		labels, _ := f.Settings.Labels.Find(m.Name)
		hosts[i] = migrate.Host{
			Name: m.Name, Address: address, Status: string(m.Status), Agent: m.Meta.Version,
			Migrations: migrations[m.Name], Labels: labels, Unschedulable: f.Settings.Drains.Has(m.Name),
		}
	}
	f.ask(ctx, agents, listPatience, func(ctx context.Context, i int, agent migratev1.AgentClient) error {
		d, err := agent.Describe(ctx, &migratev1.DescribeRequest{})
		if err != nil {
			return err
		}
		h := &hosts[i]
		h.Kernel, h.CPUs, h.Load1 = scheduler.Name(d.GetKernel()), int(d.GetCpus()), scheduler.Finite(d.GetLoad1())
		h.MemoryBytes, h.FreeBytes, h.Agent = d.GetMemoryBytes(), d.GetFreeBytes(), scheduler.Name(d.GetAgentVersion())
		return nil
	})
	return hosts
}

// listedBytes is what the command lines of one host have together in a list for clients: it is not to take the room of the others, or a server's memory.
const listedBytes = 512 << 10

// Abridge cuts the command lines of each host that has more than that.
func Abridge(all []migrate.Process) {
	on, bytes := map[string]int{}, map[string]int{}
	for _, p := range all {
		on[p.Host]++
		bytes[p.Host] += len(p.Command)
	}
	for i, p := range all {
		if bytes[p.Host] > listedBytes {
			all[i].Command = migrate.Clip(p.Command, listedBytes/on[p.Host])
		}
	}
}

// Processes are those of the wanted hosts, by host and PID. silent are hosts that are alive and have not answered.
func (f *Fleet) Processes(ctx context.Context, wanted func(host string) bool) (all []migrate.Process, silent []string) {
	agents := f.agents(wanted)
	all, errs := f.list(ctx, agents, listPatience)
	silent = []string{}
	for i, err := range errs {
		if err != nil && agents[i].Status == member.Alive {
			silent = append(silent, agents[i].Name)
		}
	}
	return all, silent
}

// A SilentError says that a host does not answer, or answers with an error.
type SilentError struct {
	Host string
	Err  error
}

func (e *SilentError) Error() string {
	if status.Code(e.Err) == codes.Internal {
		return "cannot list the processes of " + e.Host + ": " + scheduler.Message(e.Err)
	}
	return e.Host + " is not responding: " + scheduler.Message(e.Err)
}

// ProcessesOf are those of one host, by PID. Its errors are those of Has, and [*SilentError].
func (f *Fleet) ProcessesOf(ctx context.Context, host string) ([]migrate.Process, error) {
	if err := f.Has(host); err != nil {
		return nil, err
	}
	all, errs := f.list(ctx, f.agents(func(name string) bool { return name == host }), hostPatience)
	if err := cmp.Or(errs...); err != nil {
		return nil, &SilentError{host, err}
	}
	return all, nil
}

func (f *Fleet) list(ctx context.Context, agents []member.Member, patience time.Duration) ([]migrate.Process, []error) {
	found := make([][]migrate.Process, len(agents))
	errs := f.ask(ctx, agents, patience, func(ctx context.Context, i int, agent migratev1.AgentClient) error {
		resp, err := agent.ListProcesses(ctx, &migratev1.ListProcessesRequest{})
		found[i] = scheduler.Processes(resp.GetProcesses(), agents[i].Name)
		return err
	})
	all := append([]migrate.Process{}, slices.Concat(found...)...)
	slices.SortFunc(all, func(a, b migrate.Process) int { return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.PID, b.PID)) })
	return all, errs
}
