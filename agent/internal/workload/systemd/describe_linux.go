package systemd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/conffiles"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

const hintRestart = "restart the service on the destination instead"

// A description is the source's inspection of one running service.
type description struct {
	*sandbox.Member
	sandbox    *sandbox.Sandbox
	options    migrate.Options
	unit       properties
	procs      *processes
	installed  installedUnits
	mounts     sandbox.Mounts
	othersUIDs []uint32              // of the main processes of other services
	shared     map[string]*neighbour // directories that other services use
	othersData map[string]string     // the state directories of other loaded units, with their names
	plan       *storage.Plan         // known in complete

	spec          unitSpec
	configuration conffiles.Files
	traits        storage.Traits
}

// degrade records a blocker that --accept workload turns into a warning.
func (d *description) degrade(hint, format string, args ...any) {
	d.Block(d.Degrade(d.options, hint, format, args...))
}

// migrates reports a unit that leaves in this migration.
func (d *description) migrates(unit string) bool {
	return slices.Contains(d.spec.units(d.Name), unit) || slices.ContainsFunc(d.sandbox.Members, func(m *sandbox.Member) bool { return m.Name == unit })
}

// migratable refuses a service that no option can migrate.
func (p properties) migratable(unit string) error {
	switch {
	case p["SubState"] != "running" && p["SubState"] != "exited":
		return sandbox.Refusef("try again when it is running", "%s is %s (%s)", unit, p["ActiveState"], p["SubState"])
	case p["Transient"] == "yes":
		return sandbox.Refusef(hintRestart, "%s has Transient=yes, which is not supported", unit)
	}
	return nil
}

// Describe implements [sandbox.Manager].
func (Manager) Describe(ctx context.Context, f *sandbox.Found, o migrate.Options, s *sandbox.Sandbox, member *sandbox.Member) error {
	p, err := show(ctx, f.Name)
	if err != nil {
		return err
	}
	leader, err := p.leader()
	switch err := cmp.Or(err, p.migratable(f.Name)); {
	case err != nil:
		return err
	case leader != f.PID:
		return sandbox.Refusef("use --unit "+f.Name+" without a PID", "process %d is not the main process of %s", f.PID, f.Name)
	case slices.Contains(member.Namespaces, "pid"):
		return sandbox.Refusef(hintRestart, "%s has a PID namespace, which is not supported", f.Name)
	}
	d := &description{Member: member, sandbox: s, options: o, unit: p}
	d.spec = unitSpec{PIDFile: p["PIDFile"] != "" && command.Exists(p["PIDFile"]), Rehearse: o.Rehearse, Status: p["StatusText"]}
	if p["NeedDaemonReload"] == "yes" {
		d.Block(sandbox.Refusef("run systemctl daemon-reload on the source", "the files of %s have changed since systemd read them", f.Name))
	}
	if d.spec.NoMain = !p.hasMain(); d.spec.NoMain {
		s.Main().Require(sandbox.FeatureNoMain)
	}
	d.traits = storage.TraitsOf(storage.DeclarationsDir, f.Label())
	member.Complete, member.Reconnects = d.complete, d.traits.Reconnects
	return d.run(ctx, d.identify, d.readConfiguration, d.findUmbrellas, d.findTriggers, d.review, d.findStarters, d.findLayers, d.findNeighbours, d.findReach, d.findAccounts, d.findStore)
}

// run takes steps until one fails.
func (d *description) run(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// complete takes the steps that depend on what is carried.
func (d *description) complete(ctx context.Context, plan *storage.Plan) (err error) {
	d.plan = plan
	if err := d.run(ctx, d.adoptPlan, d.findRunFiles, d.findFiles, d.findDevices, d.noteConfiguration, d.findDependences); err != nil {
		return err
	}
	if d.spec.needsState(d.unit["PIDFile"]) {
		d.State = json.RawMessage("{}")
	}
	d.Spec, err = json.Marshal(d.spec)
	return err
}

// identify reads what the other steps need, and the values that systemd keeps for the running service.
func (d *description) identify(ctx context.Context) (err error) {
	if d.installed, err = readInstalledUnits(ctx); err != nil {
		return err
	}
	d.ID = d.unit["InvocationID"]
	if d.spec.Digest, err = d.unit.digest(); err != nil {
		return err
	}
	if d.unit.initScript() != "" {
		if d.spec.Script, err = d.unit.sourceDigest(); err != nil {
			return err
		}
	}
	if d.spec.WatchdogUS, err = parseTimespan(d.unit["WatchdogUSec"]); err != nil {
		return err
	}
	if d.unit["DynamicUser"] == "yes" {
		d.spec.DynamicUID = d.unit["UID"]
	}
	if d.Streams, err = journalStreams(d.PID); err != nil {
		return fmt.Errorf("inspecting the standard streams of process %d: %w", d.PID, err)
	}
	d.procs, err = processesIn(d.unit["ControlGroup"])
	return err
}

// journalStreams identifies the standard streams of a process that lead to the journal.
func journalStreams(pid int) (ids [][2]uint64, err error) {
	for _, stream := range []int{unix.Stdout, unix.Stderr} {
		fd, err := procfs.Process{PID: pid}.Duplicate(stream)
		if errors.Is(err, unix.EBADF) { // it is closed
			continue
		} else if err != nil {
			return nil, err
		}
		var st unix.Stat_t
		peer, _ := unix.Getpeername(fd) // fails unless it is a connected socket
		if name, ok := peer.(*unix.SockaddrUnix); ok && strings.HasPrefix(name.Name, "/run/systemd/journal") && unix.Fstat(fd, &st) == nil {
			ids = append(ids, [2]uint64{st.Dev, st.Ino})
		}
		unix.Close(fd)
	}
	return ids, nil
}
