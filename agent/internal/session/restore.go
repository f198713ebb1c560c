package session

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

// restore starts a process from the client's checkpoint. It is a destination whose source plays the file.
// Nothing runs until the skeleton is prepared and the whole file has been read, so the client may leave until then.
func (t *Table) restore(ctx context.Context, talk *checkpoint.Talk, order *checkpoint.Bring, r *migrate.Report) error {
	r.To, r.Options = t.Host, migrate.Options{Accept: *cmp.Or(order.Accept, new(migrate.Consent)), AllowDegraded: order.AllowDegraded, PIDs: order.PIDs}
	if order.IgnoreCPUFeatures != "" {
		r.Options.IgnoreCPUFeatures = strings.Split(order.IgnoreCPUFeatures, ",")
	}
	file, err := checkpoint.NewReader(talk.Data())
	if err := errors.Join(err, r.Options.Validate()); err != nil {
		return err
	}
	r.PID, r.Command, r.From = file.About.PID, file.About.Command, file.About.Host
	if !order.Unverified {
		author := trust.AllowOnly(trust.Identity{Role: trust.RoleAgent, Name: cmp.Or(order.From, file.About.Host)})
		err := file.Authenticate(func(certificate []byte) (func(digest, signature []byte) error, error) {
			return t.config.Credentials.Verifier(certificate, author)
		})
		if err != nil {
			return refuse(r, migrate.Findingf(migrate.CodeNotAllowed, "use --unverified only if you trust the file: its author can run any code as root", "%v", err))
		}
	}
	inventory, err := image.Decode(file.Inventory, nil)
	if err == nil && !inventory.Checkpoint {
		err = errors.New("the image is not a checkpoint")
	}
	if err != nil {
		return refuse(r, migrate.Findingf(migrate.CodeUnreadable, "restore it on a host that runs that agent version", "the checkpoint was written by migrate-agent %s: %v", file.About.Program, err))
	}
	if len(inventory.Cuts()) > 0 && !order.DropConnections {
		return t.refuseConnections(ctx, inventory, r)
	}
	i, err := t.reserveStandalone(ctx, inventory, r)
	if i == nil {
		return err
	}
	here, there := net.Pipe()
	defer here.Close()
	i.connections <- there
	if err = standin.Play(ctx, here, file); err == nil {
		err = i.commitStandalone()
	}
	if err != nil {
		i.decide(migrate.DecisionAbort, err.Error(), 0)
	}
	if err := i.awaitStandalone(); err != nil {
		return err
	}
	defer i.forgetIfOver()
	e := i.state()
	r.State, r.Reason, r.DowntimeMS = migrate.StateDone, e.Reason, e.DowntimeMS
	if maps.Copy(r.PhasesMS, e.PhasesMS); err != nil || e.Outcome != migrate.OutcomeRunning {
		return cmp.Or(err, errors.New(e.Reason))
	}
	r.Incomplete = migrate.ReportsLoss(r.Reason)
	return nil
}

// refuseConnections reports the external connections of a checkpoint, together with any other blockers.
func (t *Table) refuseConnections(ctx context.Context, inventory *image.Image, r *migrate.Report) error {
	blockers, warnings, err := t.config.Target.Check(ctx, inventory, r.Options.WithDefaults())
	if err != nil {
		return err
	}
	cuts := inventory.Cuts()
	example := fmt.Sprintf("%v to %v", cuts[0].Local, cuts[0].Remote)
	if !cuts[0].Remote.IsValid() {
		example = fmt.Sprintf("a closed connection at %v", cuts[0].Local)
	}
	r.Warnings = append(r.Warnings, warnings...)
	return refuse(r, append(blockers, migrate.Findingf(migrate.CodeConnections, "use --drop-connections to reset them",
		"the checkpoint has %d external TCP connections that cannot be restored, including %s", len(cuts), example))...)
}

// reserveStandalone creates the skeleton. If that is refused, it returns nil and the report says why.
func (t *Table) reserveStandalone(ctx context.Context, inventory *image.Image, r *migrate.Report) (*incoming, error) {
	inventory.Clocks.Realtime = time.Now().UnixNano() // no time has passed for the process
	i := t.newIncoming(ReserveRequest{Attempt: Attempt{r.ID, 1}, Inventory: inventory, InventoryRead: time.Now(), Options: r.Options.WithDefaults()}, entry{Standalone: true})
	if err := t.admitStandalone(ctx, i.session, i.begin); err != nil {
		return nil, err
	}
	select {
	case <-i.reserved.done:
	case <-t.Alive.Done():
		return nil, t.Alive.Err()
	}
	if i.failed != nil {
		return nil, i.failed
	}
	if r.Warnings = append(r.Warnings, i.reservation.Warnings...); len(i.reservation.Blockers) > 0 {
		return nil, refuse(r, i.reservation.Blockers...)
	}
	if i.reservation.PID != r.PID {
		r.ToPID = i.reservation.PID
	}
	return i, nil
}
