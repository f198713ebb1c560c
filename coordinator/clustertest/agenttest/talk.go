package agenttest

import (
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// PagesBytes is how long the page streams of checkpoints are: more than what fits into the buffers on the way.
const PagesBytes = 8 << 20

// Talk takes checkpoints that say which process they are of, and restores those. A process that is not there is refused,
// and a file that was taken on another host as soon as that is known.
func (a *Agent) Talk(stream migratev1.Agent_TalkServer) error {
	if err := stream.SendHeader(nil); err != nil {
		return err
	}
	talk := checkpoint.NewTalk(migratev1.TalkAtAgent(stream))
	var order checkpoint.Order
	if err := talk.HearJSON(checkpoint.WordOrder, &order); err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	r := migrate.Report{State: migrate.StateDone, Settled: true, TotalMS: 12, DowntimeMS: 3}
	var err error
	if order.Checkpoint != nil {
		err = a.keep(talk, order.Checkpoint, &r)
	} else {
		err = a.restore(talk, &r)
	}
	if err != nil {
		return err
	}
	return talk.SayJSON(checkpoint.WordReport, r)
}

func (a *Agent) keep(talk *checkpoint.Talk, order *checkpoint.Take, r *migrate.Report) error {
	r.PID, r.From, r.Command = order.PID, a.Host, "program"
	if _, running := a.world.has(order.PID, a.Host); !running {
		r.State, r.Blockers = migrate.StateRefused, []migrate.Finding{{Code: migrate.CodeNoSuchProcess, Detail: fmt.Sprintf("there is no process %d", order.PID)}}
		return nil
	}
	file, err := checkpoint.NewWriter(talk.Data(), checkpoint.About{PID: order.PID, Host: a.Host, Command: "program", Taken: time.Unix(0, 0).UTC()}, []byte("inventory"), nil)
	if err != nil {
		return err
	}
	for range 2 {
		if err := talk.SayJSON(checkpoint.WordReport, migrate.Report{PID: order.PID, State: migrate.StatePrepared}); err != nil {
			return err
		}
		if _, err := file.Write(make([]byte, PagesBytes/2)); err != nil {
			return err
		}
	}
	if err := file.Close(); err != nil {
		return err
	}
	if err := talk.HearKept(); err != nil {
		return err
	}
	if order.Stop {
		a.world.remove(order.PID, a.Host)
	}
	return nil
}

func (a *Agent) restore(talk *checkpoint.Talk, r *migrate.Report) error {
	file, err := checkpoint.NewReader(talk.Data())
	if err != nil {
		return err
	}
	r.PID, r.From, r.To, r.Command = file.About.PID, file.About.Host, a.Host, file.About.Command
	if file.About.Host != a.Host { // the rest is still on its way
		r.State, r.Blockers = migrate.StateRefused, []migrate.Finding{{Code: migrate.CodeCPU, Detail: "it is from " + file.About.Host}}
		return nil
	}
	if _, err := io.Copy(io.Discard, file); err != nil {
		return err
	}
	a.world.set(r.PID, a.Host, true)
	return nil
}
