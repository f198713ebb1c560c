package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
)

const (
	defaultJoinTimeout = 5 * time.Minute
	joinInterval       = time.Second

	// An aborted move back is repeated, and so is one that a host refuses while its container runtime may still be starting.
	moveBackAttempts = 3
	moveBackPause    = 2 * time.Second
	runtimeTimeout   = time.Minute
)

// awaitHost lists a host's processes. Until the deadline it waits for a host that has not joined or does not respond.
func awaitHost(ctx context.Context, client *api.Client, host string, deadline time.Time, progress io.Writer) ([]migrate.Process, error) {
	for first := true; ; first = false {
		list, err := client.Processes(ctx, host)
		if err == nil || hasCode(err, api.CodeForbidden) || hasCode(err, api.CodeUnauthorized) || time.Now().After(deadline) {
			return list.Processes, err
		}
		if first {
			fmt.Fprintf(progress, "waiting for %s: %s\n", host, oneLine(err.Error()))
		}
		if !wait.Sleep(ctx, joinInterval) {
			return nil, ctx.Err()
		}
	}
}

// A returner moves the departures of a drain back to its host.
type returner struct {
	client   *api.Client
	drain    migrate.Drain
	deadline time.Time // for hosts to respond
	progress io.Writer
}

// moveAll migrates one tree after the other. The error has the exit code of the worst outcome.
func (m returner) moveAll(ctx context.Context) (all []migrate.Report, err error) {
	departures, err := m.departures(ctx)
	if err != nil {
		return nil, err
	}
	code, lostState := exitDone, false
	for _, g := range departures {
		name := treeName(g.PID, g.Command, g.Workload)
		if w := g.Options.Workloads; len(w) > 1 && w[0] == g.Workload {
			name += " with " + oneLine(strings.Join(w[1:], ", "))
		}
		r, err := m.move(ctx, g)
		if r.ID != "" {
			all = append(all, r)
		}
		switch {
		case incomplete(r):
			fmt.Fprintf(m.progress, "%s moved back from %s: %v\n", name, g.To, err)
			lostState = true
		case err != nil:
			fmt.Fprintf(m.progress, "%s on %s did not move back: %v\n", name, g.To, err)
			if code = max(code, exitAborted); r.State == migrate.StateLost {
				code = exitLost
			} else if r.ID != "" && !r.State.Final() {
				code = max(code, exitUndecided)
			}
		case r.ID == "":
			fmt.Fprintf(m.progress, "%s is no longer on %s: it has ended or migrated again\n", name, g.To)
		default:
			fmt.Fprintf(m.progress, "%s moved back from %s\n", name, g.To)
		}
	}
	if code != exitDone {
		return all, &exitError{code, fmt.Errorf("some processes did not move back to %s; to try again, run \"migratectl undrain %[1]s --move-back\" "+
			"(if a hint names a flag, give it to \"migratectl policy set\" first, or use \"migratectl move\")", m.drain.Host)}
	}
	if lostState {
		return all, &exitError{exitIncomplete, fmt.Errorf("processes lost state on their way back to %s; check those services", m.drain.Host)}
	}
	return all, nil
}

// departures reconstructs the list if the coordinator is of a release that has none.
func (m returner) departures(ctx context.Context) ([]migrate.Departure, error) {
	all := m.drain.Departures
	for _, t := range m.drain.Trees {
		if len(m.drain.Departures) > 0 || t.State != migrate.TreeMoved || wasLost(t) {
			continue
		}
		g := migrate.Departure{Migration: t.Migration, To: t.To, PID: cmp.Or(t.ToPID, t.PID), Command: t.Command, Options: m.drain.Options}
		if r, err := m.client.Migration(ctx, t.Migration); err == nil {
			g.Options = r.Options
		} else if !hasCode(err, api.CodeNotFound) { // the record may have expired
			return nil, err
		}
		all = append(all, g)
	}
	return all, nil
}

// move returns no migration if the tree is gone.
func (m returner) move(ctx context.Context, g migrate.Departure) (r migrate.Report, err error) {
	for attempt, began := 1, time.Now(); ; attempt++ {
		req, found, err := m.request(ctx, g)
		if err != nil || !found {
			return migrate.Report{}, err
		}
		if r, err = m.client.Move(ctx, req); err != nil {
			return r, err
		}
		for now, err := range m.client.Watch(ctx, r.ID) {
			if err != nil {
				return r, fmt.Errorf("lost track of migration %s: %w", r.ID, err)
			}
			if r = now; r.State.Final() {
				break
			}
		}
		starting := r.State == migrate.StateRefused && time.Since(began) < runtimeTimeout && time.Now().Before(m.deadline) &&
			!slices.ContainsFunc(r.Blockers, func(f migrate.Finding) bool {
				return f.Code != migrate.CodeWorkload && f.Code != migrate.CodeHostDown && f.Code != migrate.CodeBusy
			})
		unlucky := r.State == migrate.StateAborted && attempt < moveBackAttempts && !r.Ended && !strings.HasPrefix(r.Reason, "cancelled")
		if !starting && !unlucky {
			return r, outcome(r)
		}
		if attempt == 1 {
			fmt.Fprintf(m.progress, "%s will be retried: %s\n", treeName(g.PID, g.Command, g.Workload), oneLine(cmp.Or(migrate.Briefly(r.Blockers), r.Reason)))
		}
		if !wait.Sleep(ctx, moveBackPause*time.Duration(attempt)) {
			return r, errors.Join(outcome(r), ctx.Err())
		}
	}
}

// request finds a departed tree, and the addresses and other processes that are still with it.
func (m returner) request(ctx context.Context, g migrate.Departure) (req api.MoveRequest, found bool, err error) {
	there, err := awaitHost(ctx, m.client, g.To, m.deadline, m.progress)
	if err != nil {
		return req, false, err
	}
	// A workload may have been restarted, and another process may have got the PID.
	i := slices.IndexFunc(there, func(p migrate.Process) bool {
		return g.Workload != "" && !p.Role.Ignored() && (p.Workload == g.Workload || p.Group == g.Workload)
	})
	if i < 0 {
		kept, clipped := strings.CutSuffix(g.Command, "...")
		i = slices.IndexFunc(there, func(p migrate.Process) bool {
			return p.PID == g.PID && (program(p.Command) == program(g.Command) || clipped && strings.HasPrefix(p.Command, kept))
		})
	}
	if i < 0 {
		return req, false, nil
	}
	root, o := there[i], g.Options
	if o.Workloads = nil; root.Workload != "" {
		o.Workloads = []string{cmp.Or(g.Workload, root.Workload)}
	}
	o.With = nil
	for _, p := range there {
		// In a private PID namespace they have other PIDs, and are the other children of its init.
		sibling := len(g.Options.With) > 0 && root.PPID > 1 && p.PPID == root.PPID && p.PID != root.PID
		named := len(g.Options.With) > 0 && p.IsContainer() && p.Matches(g.Options.Workloads) && !p.Role.Ignored() && p.PID != root.PID
		if unit := p.Workload != "" && !p.IsContainer() && !root.IsContainer(); unit && len(g.Options.With) > 0 && p.PID != root.PID && slices.Contains(g.Options.Workloads, p.Workload) {
			o.With, o.Workloads = append(o.With, p.PID), append(o.Workloads, p.Workload)
		} else if root.IsContainer() && named || !root.IsContainer() && (g.Private && sibling || !g.Private && slices.Contains(g.Options.With, p.PID)) {
			o.With = append(o.With, p.PID)
		}
	}
	if len(o.WithAddresses) > 0 {
		all, err := m.client.Addresses(ctx)
		if err != nil {
			return req, false, err
		}
		o.WithAddresses = slices.DeleteFunc(slices.Clone(o.WithAddresses), func(taken netip.Addr) bool {
			return !slices.ContainsFunc(all, func(a migrate.Address) bool { return a.Prefix.Addr() == taken && a.Host == g.To && !a.Leaving })
		})
	}
	return api.MoveRequest{PID: root.PID, From: g.To, To: m.drain.Host, Options: o, Priority: m.drain.Priority, Cause: "undrain of " + m.drain.Host}, true, nil
}
