package workload

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/engine/group"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/network/nat"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A plan is the agent's own part of a workload's undo journal. It is a stored format.
type plan struct {
	Instance *sandbox.Instance   `json:"instance"`
	More     []*sandbox.Instance `json:"more,omitempty"` // the other members
	// State is image.Workload.State on the destination, until it is installed.
	State json.RawMessage `json:"state,omitempty"`
	// Lost describes the part of it that could not be installed.
	Lost string      `json:"lost,omitempty"`
	View worker.View `json:"view"`
	// Network lacks the NAT entries. On the destination it has this host's addresses.
	Network *image.WorkloadNetwork `json:"network,omitempty"`
	NAT     nat.State              `json:"nat,omitzero"`
	// ARPIgnore is the container's own [worker.ARPIgnore].
	ARPIgnore string `json:"arp_ignore,omitempty"`

	// Left are the directories of the source's local volumes, and Copied is when their copies were complete.
	Left   []string  `json:"left,omitempty"`
	Copied time.Time `json:"copied,omitzero"`

	// Asides are the destination's directories in which the engine sets data aside.
	Asides []string `json:"asides,omitempty"`

	// Only the first container of a group has the remaining fields.

	Volumes  []inPlace `json:"volumes,omitempty"`   // destination: for View.Volumes
	Networks []string  `json:"networks,omitempty"`  // destination: those that the migration has created
	PostCopy bool      `json:"post_copy,omitempty"` // destination: the mode allows it

	Landings []storage.Landing `json:"landings,omitempty"` // destination
	Current  []string          `json:"current,omitempty"`  // destination: equal paths that cease to be stale copies
	Memory   *memory           `json:"memory,omitempty"`
}

// storedPlan is what a session journals. Managed is nil in the plan of a plain tree.
type storedPlan struct {
	Managed *plan           `json:"managed"`
	Engine  json.RawMessage `json:"engine"`
}

// plansIn returns the plan of each member in what a session has journalled.
func plansIn(data json.RawMessage) []json.RawMessage {
	if plans := group.Plans(data); len(plans) > 0 {
		return plans
	}
	return []json.RawMessage{data}
}

// A migration is what both sides of a workload's migration have in common.
type migration struct {
	managers *Managers
	sandbox  *sandbox.Sandbox
	store    func(json.RawMessage) error

	mu         sync.Mutex
	plan       plan
	enginePlan json.RawMessage
}

// recover fills in a migration from the journal.
func (m *migration) recover(managers *Managers, stored storedPlan, store func(json.RawMessage) error) error {
	p := stored.Managed
	m.managers, m.store, m.plan, m.enginePlan = managers, store, *p, stored.Engine
	m.sandbox = &sandbox.Sandbox{Namespaces: p.View.Namespaces, Network: p.Network, Members: []*sandbox.Member{{Instance: p.Instance}}}
	for _, in := range p.More {
		m.sandbox.Members = append(m.sandbox.Members, &sandbox.Member{Instance: in})
	}
	return m.sandbox.Main().Detach()
}

// planOf returns the plan of a sandbox to which nothing has been done yet.
func planOf(s *sandbox.Sandbox) plan {
	p := plan{Instance: s.Main().Instance}
	for _, m := range s.Members[1:] {
		p.More = append(p.More, m.Instance)
	}
	return p
}

// viewOf returns the worker's view of a sandbox whose first member has the process pid.
func viewOf(s *sandbox.Sandbox, pid int) (worker.View, error) {
	v, err := worker.ViewOf(pid, s.Namespaces)
	if v.Host = s.Several(); v.Host {
		v.Private = s.Main().Layers
	}
	return v, err
}

// update changes the plan and saves it.
func (m *migration) update(change func() error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := change(); err != nil {
		return err
	}
	return m.saveLocked()
}

func (m *migration) save() error { return m.update(func() error { return nil }) }

// saveEngine is the worker's Save.
func (m *migration) saveEngine(p json.RawMessage) error {
	return m.update(func() error { m.enginePlan = p; return nil })
}

// saveLocked does not marshal a storedPlan, which would scan the engine's plan again during the freeze.
func (m *migration) saveLocked() error {
	own, err := json.Marshal(m.plan)
	if err != nil {
		return fmt.Errorf("encoding the undo journal: %w", err)
	}
	if m.enginePlan == nil {
		return m.store(fmt.Appendf(nil, `{"managed":%s}`, own))
	}
	return m.store(fmt.Appendf(nil, `{"managed":%s,"engine":%s}`, own, m.enginePlan))
}

// records returns the data directory of the workers. Kubernetes pods share one, because their names never return.
func (m *migration) records() string {
	if m.sandbox.IsPod() {
		return m.managers.records(m.plan.Instance.Manager, "")
	}
	return m.managers.records(m.plan.Instance.Manager, m.plan.Instance.Name)
}

// engineOptions adapts the options to a workload, which always carries the files that the destination lacks.
func engineOptions(o migrate.Options, w *image.Workload) migrate.Options {
	o.CarryFiles, o.FromPod, o.ToPod, o.PodVolumes = cmp.Or(o.CarryFiles, migrate.CarryMissing), "", "", nil
	o.CarryDirectories, o.CarryLimits, o.PIDs = slices.Concat(w.Carried, o.CarryDirectories), false, migrate.PIDsHost
	if w.Container() {
		o.PIDs = migrate.PIDsPrivate
	}
	return o
}
