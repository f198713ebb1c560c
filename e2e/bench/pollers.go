package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"text/tabwriter"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/migrate"
)

// Clients of the HTTP API. Each has a connection of its own, by TLS, and all coordinators have their share of them.
const (
	pollers   = 500
	pollEvery = time.Second
	watchers  = 200 // half of them follow all events, and half each migration
	history   = 10_000

	// mostSlowdown is what is to be kept of the median downtime with them, against that without.
	mostSlowdown = 1.5
)

// turns is how often they come and go: what else the machine does changes, and is to weigh on both sides.
const turns = 4

// An audience is those clients.
type audience struct {
	clients []*api.Client
	// old is a migration of the history with a page of others behind it.
	old             string
	answers, events atomic.Int64
}

// polled prints the downtime with an audience and without.
func polled(ctx context.Context, bed *testbed.Bed, out io.Writer, moves int) error {
	// They would be on other machines: what it takes to play them is kept small.
	defer debug.SetGCPercent(debug.SetGCPercent(1000))
	a := &audience{}
	for i := range 1 + pollers + watchers {
		client, err := bed.Lab.Client(i, func(ctx context.Context, network, address string) (conn net.Conn, err error) {
			err = bed.Within("client", func() error {
				conn, err = new(net.Dialer).DialContext(ctx, network, address)
				return err
			})
			return conn, err
		})
		if err != nil {
			return err
		}
		defer client.Close()
		a.clients = append(a.clients, client)
	}
	operator := a.clients[pollers+watchers]
	if err := a.makeHistory(ctx); err != nil {
		return fmt.Errorf("filling the history: %w", err)
	}
	p, err := bed.Start(ctx, "host-a", "$BIN/workload", "memory", "-size", "64MiB", "-threads", "2", "-rate", "1000", "-ask", "$ASK")
	if err != nil {
		return err
	}
	defer func() { _ = p.End(context.WithoutCancel(ctx), unix.SIGKILL) }()

	var without, with []migrate.Report
	var watched time.Duration
	for range turns {
		if without, err = appendMoves(ctx, without, operator, p, moves, func(string) {}); err != nil {
			return err
		}
		began := time.Now()
		err = a.during(ctx, func(ctx context.Context, watch func(id string)) (err error) {
			with, err = appendMoves(ctx, with, operator, p, moves, watch)
			return err
		})
		if err != nil {
			return err
		}
		watched += time.Since(began)
	}
	fmt.Fprintf(out, "\n%d clients poll the HTTP API once a second and %d watch, with %d migrations in the history.\n"+
		"They had %.0f answers and %.0f events a second. The downtime of %d moves each:\n\n",
		pollers, watchers, history, float64(a.answers.Load())/watched.Seconds(), float64(a.events.Load())/watched.Seconds(), len(with))
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(t, "clients\tmedian\t%s\tworst\t\n", strings.Join(phases, "\t"))
	median := func(name string, all []migrate.Report) float64 {
		slices.SortFunc(all, func(a, b migrate.Report) int { return cmp.Compare(a.DowntimeMS, b.DowntimeMS) })
		middle := all[len(all)/2]
		fmt.Fprintf(t, "%s\t%.1f\t", name, middle.DowntimeMS)
		for _, name := range phases {
			fmt.Fprintf(t, "%.1f\t", middle.PhasesMS[name])
		}
		fmt.Fprintf(t, "%.1f\t\n", all[len(all)-1].DowntimeMS)
		return middle.DowntimeMS
	}
	quiet, busy := median("without", without), median("with", with)
	fmt.Fprintf(t, "ratio\t%.2f\t\nat most\t%.2f\t\n", busy/quiet, mostSlowdown)
	if err := t.Flush(); err != nil || busy/quiet < mostSlowdown {
		return err
	}
	return fmt.Errorf("the clients make the downtime %.2f times as long", busy/quiet)
}

// makeHistory asks for migrations that are refused at once, until the coordinators remember as many as they ever do.
func (a *audience) makeHistory(ctx context.Context) error {
	const atOnce, page = 50, 20
	ids := make([]string, history)
	var asking errgroup.Group
	asking.SetLimit(atOnce)
	for i := range ids {
		asking.Go(func() error {
			r, err := a.clients[i%atOnce].Move(ctx, api.MoveRequest{PID: 1 << 30, From: "host-a", To: "host-b", Require: migrate.Labels{"no": "such"}})
			ids[i] = r.ID
			return err
		})
	}
	err := asking.Wait()
	slices.Sort(ids)
	a.old = ids[history-page]
	return err
}

// appendMoves moves a process there and back.
func appendMoves(ctx context.Context, all []migrate.Report, client *api.Client, p *testbed.Process, moves int, watch func(id string)) ([]migrate.Report, error) {
	for range moves {
		to := map[string]string{"host-a": "host-b", "host-b": "host-a"}[p.Host]
		r, err := client.Move(ctx, api.MoveRequest{PID: p.PID, From: p.Host, To: to})
		if err != nil {
			return nil, err
		}
		watch(r.ID)
		for r, err = range client.Watch(ctx, r.ID) {
		}
		if err != nil {
			return nil, err
		}
		if r.State != migrate.StateDone {
			return nil, fmt.Errorf("migration %s is %s: %s %v", r.ID, r.State, r.Reason, r.Blockers)
		}
		p.Arrived(r)
		all = append(all, r)
	}
	return all, nil
}

// during calls f when all are connected, with a function that has a migration watched. An error of any of them is its error.
func (a *audience) during(ctx context.Context, f func(ctx context.Context, watch func(id string)) error) error {
	ctx, end := context.WithCancelCause(ctx)
	var all, connected sync.WaitGroup
	defer all.Wait()
	defer end(nil)
	connected.Add(pollers + watchers)
	for i, client := range a.clients[:pollers] {
		all.Go(func() { end(a.poll(ctx, client, i, sync.OnceFunc(connected.Done))) })
	}
	for i, client := range a.clients[pollers:][:watchers] {
		all.Go(func() {
			begun := sync.OnceFunc(connected.Done)
			defer begun()
			<-time.After(pollEvery * time.Duration(i) / watchers) // not all handshakes at once
			if i >= watchers/2 {
				if _, err := client.Status(ctx); err != nil {
					end(err)
				}
				return
			}
			for _, err := range client.Events(ctx, nil) {
				begun()
				a.heard(err, end)
			}
		})
	}
	connected.Wait()
	err := f(ctx, func(id string) {
		for _, client := range a.clients[pollers+watchers/2:][:watchers/2] {
			all.Go(func() {
				for _, err := range client.Watch(ctx, id) {
					a.heard(err, end)
				}
			})
		}
	})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (a *audience) heard(err error, fail context.CancelCauseFunc) {
	if err != nil {
		fail(err)
	} else {
		a.events.Add(1)
	}
}

// poll asks one of the questions of a dashboard again and again, at its own time of the second.
func (a *audience) poll(until context.Context, c *api.Client, n int, answered func()) error {
	defer answered()
	ctx := context.WithoutCancel(until) // a request that is broken off takes its connections along
	ask := []func() error{
		func() error { _, err := c.Migrations(ctx, api.Filter{State: migrate.StatePrecopy}); return err },
		func() error { _, err := c.MigrationsAfter(ctx, api.Filter{}, a.old, 20); return err },
		func() error { _, err := c.Migration(ctx, a.old); return err },
		func() error { _, err := c.Hosts(ctx); return err },
		func() error { _, err := c.Processes(ctx, ""); return err },
		func() error { _, err := c.Drains(ctx); return err },
		func() error { _, err := c.Status(ctx); return err },
	}
	pause := pollEvery * time.Duration(n) / pollers
	for round := 0; ; round++ {
		select {
		case <-until.Done():
			return nil
		case <-time.After(pause):
		}
		next := time.Now().Add(pollEvery)
		if err := ask[n%len(ask)](); err != nil {
			return err
		}
		a.answers.Add(1)
		if pause = time.Until(next); round > 0 { // the first one may have taken a handshake
			answered()
		}
	}
}
