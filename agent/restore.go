package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/checkpoint/standin"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/trust"
)

// restore makes a process of a file: a destination whose source is a player. Until the shell is prepared and the file
// was read to its end, nothing runs, and whoever wants it may go.
func (a *Agent) restore(ctx context.Context, talk *checkpoint.Talk, order *checkpoint.Bring) migrate.Report {
	r := newReport("restore")
	r.To, r.Options = a.config.Host, migrate.Options{AllowDegraded: order.AllowDegraded, PIDs: order.PIDs}
	if order.IgnoreCPUFeatures != "" {
		r.Options.IgnoreCPUFeatures = strings.Split(order.IgnoreCPUFeatures, ",")
	}
	file, err := checkpoint.NewReader(talk.Data())
	if err = errors.Join(err, r.Options.Validate()); err != nil {
		abort(&r, err.Error())
		return r
	}
	r.PID, r.Command, r.From = file.About.PID, file.About.Command, file.About.Host
	if !order.Unverified {
		if err := file.Authenticate(a.verifier(cmp.Or(order.From, file.About.Host))); err != nil {
			refuse(&r, migrate.Findingf(migrate.CodeNotAllowed, "use --unverified only if you trust the file: its author can run any code as root", "%v", err))
			return r
		}
	}
	inventory, err := image.Decode(file.Inventory, nil)
	if err == nil && !inventory.Checkpoint {
		err = errors.New("the image is not a checkpoint")
	}
	if err != nil {
		refuse(&r, migrate.Findingf(migrate.CodeUnreadable, "restore it on a host that runs that agent version", "the checkpoint was written by migrate-agent %s: %v", file.About.Program, err))
		return r
	}
	options := r.Options.WithDefaults()
	if cut := inventory.Cuts(); len(cut) > 0 && !order.DropConnections {
		blockers, warnings, err := a.config.Target.Check(ctx, inventory, options)
		if err != nil {
			abort(&r, err.Error())
			return r
		}
		r.Warnings = append(r.Warnings, warnings...)
		refuse(&r, append(blockers, migrate.Findingf(migrate.CodeConnections, "use --drop-connections to reset them",
			"the checkpoint has %d external TCP connections that cannot be restored, including %s", len(cut), connectionText(cut[0])))...)
		return r
	}
	i, err := a.reserveAlone(ctx, &r, inventory, options)
	if err != nil {
		abort(&r, err.Error())
	}
	if i == nil {
		return r
	}
	here, there := net.Pipe()
	defer here.Close()
	i.connections <- there
	err = standin.Play(ctx, here, file)
	if err == nil {
		err = i.commitAlone()
	}
	if err != nil {
		i.hear(migrate.DecisionAbort, err.Error(), 0)
	}
	select {
	case <-i.over:
	case <-a.alive.Done():
		abort(&r, "the agent was stopped")
		return r
	}
	e := i.is()
	r.State, r.Reason, r.DowntimeMS = migrate.StateDone, e.Reason, e.DowntimeMS
	maps.Copy(r.PhasesMS, e.PhasesMS)
	switch {
	case err != nil:
		abort(&r, err.Error())
	case e.Outcome != migrate.OutcomeRunning:
		abort(&r, e.Reason)
	default:
		r.Incomplete = migrate.ReportsLoss(r.Reason)
	}
	i.forgetIfOver()
	return r
}

// verifier trusts the agent of one host.
func (a *Agent) verifier(host string) func(certificate []byte) (func(digest, signature []byte) error, error) {
	return func(certificate []byte) (func(digest, signature []byte) error, error) {
		return a.config.Credentials.Verifier(certificate, trust.AllowOnly(trust.Identity{Role: trust.RoleAgent, Name: host}))
	}
}

func connectionText(c image.Cut) string {
	if !c.Remote.IsValid() {
		return fmt.Sprintf("a closed connection at %v", c.Local)
	}
	return fmt.Sprintf("%v to %v", c.Local, c.Remote)
}

// reserveAlone makes the shell. If it is refused, the report says so, and there is none.
func (a *Agent) reserveAlone(ctx context.Context, r *migrate.Report, inventory *image.Image, o migrate.Options) (*incoming, error) {
	inventory.Clocks.Realtime = time.Now().UnixNano() // for the process no time has passed since
	s := a.newSession(entry{
		Migration: r.ID, Epoch: 1, Side: migrate.SideTarget, PIDs: pidsOf(inventory, o), Phase: phaseReserved, Alone: true,
	})
	i := &incoming{session: s, config: TargetConfig{
		Migration: r.ID, Epoch: 1, Inventory: inventory, InventoryRead: time.Now(), Options: o, Save: s.save,
	}}
	if err := a.admitAlone(ctx, s, i.begin); err != nil {
		return nil, err
	}
	select {
	case <-s.reserved:
	case <-a.alive.Done():
		return nil, a.alive.Err()
	}
	if s.failed != nil {
		return nil, s.failed
	}
	r.Warnings = append(r.Warnings, s.warnings...)
	if len(s.blockers) > 0 {
		refuse(r, s.blockers...)
		return nil, nil
	}
	if s.pid != r.PID {
		r.ToPID = s.pid
	}
	return i, nil
}
