package uring

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// A registration is one call of io_uring_register(2).
type registration struct {
	what     string
	thread   int
	opcode   uintptr
	argument func(*parasite.Batch) uintptr
	count    uintptr
}

func value[T any](v T) func(*parasite.Batch) uintptr {
	return func(b *parasite.Batch) uintptr { return parasite.Struct(b, &v) }
}

// update returns the argument that fills one slot of a table.
func update[T any](slot uint32, v T, tag uint64) func(*parasite.Batch) uintptr {
	return func(b *parasite.Batch) uintptr {
		return parasite.Struct(b, &updateABI{slot: slot, data: uint64(parasite.Struct(b, &v)), tags: uint64(parasite.Struct(b, &tag)), count: 1})
	}
}

func (r *restoring) registrations() (all []registration) {
	ring := r.ring
	add := func(what string, opcode uintptr, argument func(*parasite.Batch) uintptr, count uintptr) {
		all = append(all, registration{what, ring.Issuer, opcode, argument, count})
	}
	if ring.FileSlots > 0 {
		add("the file table", registerFiles2, value(tableABI{slots: ring.FileSlots, flags: registerSparse}), tableBytes)
		for _, f := range ring.Files {
			add("a file", registerFilesUpdate2, update(f.Slot, int32(f.FD), f.Tag), updateBytes)
		}
		add("the allocation range", registerFileAllocRange, value([4]uint32{ring.AllocRange[0], ring.AllocRange[1] - ring.AllocRange[0]}), 0)
	}
	if ring.BufferSlots > 0 {
		add("the buffer table", registerBuffers2, value(tableABI{slots: ring.BufferSlots, flags: registerSparse}), tableBytes)
		for _, b := range ring.Buffers {
			add("a buffer (check the agent's RLIMIT_MEMLOCK)", registerBuffersUpdate, update(b.Slot, [2]uint64{b.Range.Start, b.Range.Bytes()}, b.Tag), updateBytes)
		}
	}
	if e := ring.Event; e != nil {
		opcode := uintptr(registerEventfd)
		if e.Async {
			opcode = registerEventfdAsync
		}
		add("the eventfd", opcode, value(int32(e.FD)), 1)
	}
	if ring.MaxWorkers != [2]uint32{} {
		add("the worker limits", registerMaxWorkers, value(ring.MaxWorkers), 2)
	}
	if ring.Clock == unix.CLOCK_BOOTTIME {
		add("the clock", registerClock, value([4]uint32{ring.Clock}), 0)
	}
	for _, a := range ring.Aliases {
		all = append(all, registration{"the ring's descriptor", a.Thread, registerRingFDs, value(updateABI{slot: a.Slot, data: uint64(r.fd)}), 1})
	}
	return all
}

// register repeats the program's registrations, with its credentials.
func (r *restoring) register() error {
	for all := r.registrations(); len(all) > 0; {
		b := r.thread(all[0].thread).Batch(r.Ctx)
		for n := 0; n < len(all) && all[n].thread == all[0].thread && b.Room() > kind.ScriptRoom; n++ {
			b.Call(unix.SYS_IO_URING_REGISTER, r.fd, all[n].opcode, all[n].argument(b), all[n].count)
		}
		if err := b.Run(r.Ctx); err != nil {
			return err
		}
		for i := range b.Len() {
			if _, err := b.Result(i); err != nil {
				return fmt.Errorf("registering %s: %w", all[i].what, err)
			}
		}
		all = all[b.Len():]
	}
	return nil
}
