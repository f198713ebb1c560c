package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/nat"
	"github.com/pagurus-project/pagurus/agent/internal/worker"
	"github.com/pagurus-project/pagurus/agent/internal/workload"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// Containers and systemd units migrate through the same Source and Target interfaces as plain processes. Their
// manager is driven by package workload, and the engine runs in a child process (package worker).

// Helper returns the function that this process has to run if the agent or its runc wrapper has
// started it as a helper, and otherwise nil. args is the whole command line.
func Helper(args []string) func() error {
	switch {
	case args[0] == worker.Name:
		return worker.Main
	case len(args) > 1 && args[1] == workload.GateCommand:
		return func() error { return workload.Gate(args[2:]) }
	}
	return nil
}

// These catch a manager that hangs, and allow for a host that is fifty times slower than usual. Each is shorter
// than the coordinator's timeout for the call, so that the error names the manager.
const (
	managerTimeout = 4 * time.Minute  // to describe, check, start or remove a workload
	labelTimeout   = 45 * time.Second // to list the workloads
)

// managers is what the migrations of all workloads on a host share.
type managers struct {
	preflights source.Preflights // each inspection and migration has its own worker

	workload.Host
	groups, state string
	users         []uint32 // as in Engines.Admit
}

func (m *managers) keep(dir string) {
	m.Host = workload.Host{Dir: filepath.Join(dir, "workloads"), Group: filepath.Join(m.groups, "workloads", "managers")}
	_ = m.Install() // so that Docker can be configured; a migration reports what is missing
}

// recordsOf returns the data directory of a workload's workers.
func (m *managers) recordsOf(manager, name string) string {
	return filepath.Join(m.Dir, "records", manager, name)
}

// refuse reports the options that no workload can migrate with.
func (m *managers) refuse(o migrate.Options, users []uint32) []migrate.Finding {
	switch {
	case len(o.Users)+len(users) > 0:
		return []migrate.Finding{migrate.Findingf(migrate.CodeNotAllowed, migrate.HintUnlimited, "a user-restricted migration cannot take a container or unit, whose configuration can grant root")}
	case o.Mode.Lazy():
		return []migrate.Finding{migrate.Findingf(migrate.CodeWorkload, "use --mode pre-copy", "containers and units cannot migrate in the mode %s", o.Mode)}
	case len(o.With) > 0:
		return []migrate.Finding{migrate.Findingf(migrate.CodeWorkload, "migrate them separately", "a container or unit cannot migrate together with other processes (--with)")}
	case m.Dir == "":
		return []migrate.Finding{migrate.Findingf(migrate.CodeWorkload, "set data_dir in its configuration", "the agent has no data directory")}
	}
	return nil
}

// A managedPlan is the agent's own part of the undo journal of a workload.
type managedPlan struct {
	Instance workload.Instance `json:"instance"`
	View     worker.View       `json:"view"`
	// Network lacks the NAT entries. On the destination it has this host's addresses.
	Network *image.WorkloadNetwork `json:"network,omitempty"`
	NAT     nat.State              `json:"nat,omitzero"`
}

// managedPlanOf returns nil for the plan of a plain process.
func managedPlanOf(data json.RawMessage) (plan *managedPlan, engine json.RawMessage, err error) {
	both, err := planOf[struct {
		Managed *managedPlan    `json:"managed"`
		Engine  json.RawMessage `json:"engine"`
	}](data)
	return both.Managed, both.Engine, err
}

// A managed is what both sides of a workload's migration have in common.
type managed struct {
	*managers
	worker *worker.Worker // nil before it is started
	store  func(json.RawMessage) error

	mu     sync.Mutex
	plan   managedPlan
	engine json.RawMessage // the worker's last plan
}

// change changes the plan and saves it.
func (m *managed) change(f func(*managedPlan) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := f(&m.plan); err != nil {
		return err
	}
	return m.saveLocked()
}

func (m *managed) saveLocked() error {
	own, err := json.Marshal(m.plan)
	if err != nil {
		return fmt.Errorf("encoding the undo journal: %w", err)
	}
	if m.engine == nil {
		return m.store(fmt.Appendf(nil, `{"managed":%s}`, own))
	}
	return m.store(fmt.Appendf(nil, `{"managed":%s,"engine":%s}`, own, m.engine))
}

func (m *managed) startWorker() (err error) {
	if m.worker, err = worker.Start(m.plan.View); err != nil {
		return err
	}
	worker.Save.Handle(m.worker, func(_ context.Context, engine []byte) (worker.None, error) {
		return false, m.change(func(*managedPlan) error {
			m.engine = engine
			return nil
		})
	})
	return nil
}

// dismissWorker lets the worker finish in the background.
func (m *managed) dismissWorker() { go m.worker.Close(context.Background()) }

// setup returns the worker's configuration. A workload always carries the files that the destination lacks.
func (m *managed) setup(migration string, o migrate.Options, w *image.Workload) worker.Setup {
	if o.CarryFiles == migrate.CarryNone {
		o.CarryFiles = migrate.CarryMissing
	}
	o.CarryDirectories, o.CarryLimits, o.PIDs = slices.Concat(w.Carried, o.CarryDirectories), false, migrate.PIDsHost
	if w.Container() {
		o.PIDs = migrate.PIDsPrivate
	}
	return worker.Setup{
		Migration: migration, Options: o, Plan: m.engine, Advertise: hostnet.Advertised(),
		Keep: m.recordsOf(m.plan.Instance.Manager, m.plan.Instance.Name),
	}
}

// labelWorkloads names the containers and units in a list of processes. After an error, a process
// without a label may be either.
func labelWorkloads(ctx context.Context, list []migrate.Process) error {
	ctx, cancel := withManagerTimeout(ctx, labelTimeout)
	defer cancel()
	return workload.Label(ctx, list)
}

func withManagerTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, d, fmt.Errorf("timed out after %v", d))
}
