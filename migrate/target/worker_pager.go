package target

import (
	"context"
	"errors"
	"fmt"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/postcopy"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/uffd"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A workload's worker exits after the commit, and post-copy goes on for longer. So the agent has the pager, as for a
// plain tree, and the worker sends it requests.

// A PagerRequest is one step of post-copy. Callers only pass it on.
type PagerRequest struct {
	Step      string
	Groups    []string
	Processes []PagedProcess
	Missing   []byte
	Reason    string
}

// A PagedProcess is a skeleton process that lacks pages. FD is the worker's descriptor of its userfaultfd.
type PagedProcess struct {
	PID, FD int
	Space   pageserver.SpaceID
	Regions []image.AddressRange
}

const (
	pagerCreate  = "create"
	pagerArm     = "arm"
	pagerStart   = "start"
	pagerAbandon = "abandon"
	pagerForget  = "forget"
)

// A workerPager sends requests. If that fails, the agent is gone and the worker is about to die.
type workerPager func(context.Context, PagerRequest) error

func (send workerPager) Arm(processes []postcopy.Process, missing postcopy.Missing) error {
	r := PagerRequest{Step: pagerArm, Missing: missing.Encode()}
	for _, p := range processes {
		r.Processes = append(r.Processes, PagedProcess{p.PID, p.File.FD(), p.Space, p.Regions})
	}
	err := send(context.Background(), r)
	for _, p := range processes {
		err = errors.Join(err, p.File.Close())
	}
	return err
}

func (send workerPager) Start() { _ = send(context.Background(), PagerRequest{Step: pagerStart}) }

func (send workerPager) Abandon(why error) {
	_ = send(context.Background(), PagerRequest{Step: pagerAbandon, Reason: why.Error()})
}

func (send workerPager) forget() error {
	return send(context.Background(), PagerRequest{Step: pagerForget})
}

// ServePager carries out a request of the worker with that PID; see [Managed].
func (h *Host) ServePager(migration string, worker int, r PagerRequest) error {
	p, err := h.pager(migration, r.Step == pagerCreate, r.Groups...)
	if err != nil {
		return err
	}
	switch r.Step {
	case pagerCreate:
	case pagerArm:
		return armFor(p, worker, r)
	case pagerStart:
		p.Start()
	case pagerAbandon:
		p.Abandon(errors.New(r.Reason))
	case pagerForget:
		return h.ForgetMemory(migration)
	default:
		return fmt.Errorf("unknown step %q of post-copy", r.Step)
	}
	return nil
}

func armFor(pager *postcopy.Pager, worker int, r PagerRequest) error {
	missing, err := postcopy.DecodeMissing(r.Missing)
	if err != nil {
		return err
	}
	var processes []postcopy.Process
	for _, p := range r.Processes {
		fd, err := kind.Duplicate(worker, p.FD)
		if err != nil {
			for _, taken := range processes {
				err = errors.Join(err, taken.File.Close())
			}
			return err
		}
		processes = append(processes, postcopy.Process{PID: p.PID, Space: p.Space, File: uffd.New(fd), Regions: p.Regions})
	}
	return pager.Arm(processes, missing)
}
