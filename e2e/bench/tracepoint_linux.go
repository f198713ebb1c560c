package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"time"

	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
)

// tracepoint prints what the source agent's program on sys_exit costs a process that is not being migrated: this one.
func (c *comparison) tracepoint(ctx context.Context, out io.Writer) (err error) {
	bed, err := upWith(ctx, c.current)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, bed.Down(context.WithoutCancel(ctx))) }()
	var without, during []float64
	for range c.moves {
		t := &trial{Bed: bed}
		p, err := t.launch(ctx, "$BIN/workload", "memory", "-size", "32MiB", "-threads", "1", "-rate", "1", "-ask", "$ASK")
		if err == nil {
			err = sampleCalls(&without, 0, func() error { <-time.After(time.Second); return nil })
		}
		if err == nil {
			err = sampleCalls(&during, 1, func() error { return t.moveSlowly(ctx, p) })
		}
		if err = errors.Join(err, t.undo.Close()); err != nil {
			return err
		}
	}
	switch {
	case len(without) == 0:
		return errors.New("another program was attached to sys_exit throughout; repeat on an idle machine")
	case len(during) == 0:
		return errors.New("the migrations never had exactly one program on sys_exit; the fast path is off, or other migrations are running")
	}
	before, after := middle(without), middle(during)
	_, err = fmt.Fprintf(out, "getppid in an unrelated process: %.0f ns without a migration, %.0f ns during one, ratio %.2f (medians of %d and %d batches).\n",
		before, after, after/before, len(without), len(during))
	return err
}

// moveSlowly stretches pre-copy to seconds, in which the agents are mostly idle.
func (t *trial) moveSlowly(ctx context.Context, p *testbed.Process) error {
	_, err := t.moveOnce(ctx, p, "--compress", "none", "--bandwidth", "100Mbit")
	return err
}

func middle(all []float64) float64 { return slices.Sorted(slices.Values(all))[(len(all)-1)/2] }

// sampleCalls times batches of calls while a function runs. The tracepoint is shared by the whole machine, so a
// batch counts only if the given number of programs was attached before and after it.
func sampleCalls(into *[]float64, programs int, while func() error) error {
	done := make(chan error, 1)
	go func() { done <- while() }()
	for {
		select {
		case err := <-done:
			return err
		case <-time.After(10 * time.Millisecond):
		}
		before, err := programsOnSysExit()
		ns := timeCall()
		after, again := programsOnSysExit()
		if err = errors.Join(err, again); errors.Is(err, unix.EAGAIN) { // a link is being attached
			continue
		} else if err != nil {
			return errors.Join(err, <-done)
		}
		if before == programs && after == programs {
			*into = append(*into, ns)
		}
	}
}

// timeCall returns the CPU time of one getppid in nanoseconds, averaged over a batch.
func timeCall() float64 {
	const batch = 10_000
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	began := clock(unix.CLOCK_THREAD_CPUTIME_ID)
	for range batch {
		unix.Getppid()
	}
	return float64(clock(unix.CLOCK_THREAD_CPUTIME_ID)-began) / batch
}

func programsOnSysExit() (n int, err error) {
	var links link.Iterator
	defer links.Close()
	for links.Next() {
		info, err := links.Link.Info()
		if err != nil {
			return 0, fmt.Errorf("reading BPF link %d: %w", links.ID, err)
		}
		if raw := info.RawTracepoint(); raw != nil && raw.Name == "sys_exit" {
			n++
		}
	}
	return n, links.Err()
}
