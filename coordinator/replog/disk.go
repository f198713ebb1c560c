package replog

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"

	"github.com/hashicorp/raft"
)

// A Store keeps entries and votes. What it has returned from outlives a crash.
type Store interface {
	raft.LogStore
	raft.StableStore
}

// Ballast is room on a store's disk that is kept for when that is full.
type Ballast interface {
	// Drop frees some of it, and reports whether there was any.
	Drop() bool
	// Fill takes what room there is, and reports whether it is whole.
	Fill() bool
}

// A disk is a store as raft can bear it. Of one that fails raft would panic, or win elections and write nothing, for ever. So a
// full one goes on with its ballast, and one that fails all the same is given up for good: the server says nothing any more, as if
// it had crashed in that write. The others decide without it.
type disk struct {
	Store
	ballast Ballast
	silence func() error // ends the transport
	short   func(bool)   // is told whether the ballast has been broken into, when that changes
	fail    func(error)

	mu      sync.Mutex
	lacking bool
	failed  error
}

func (d *disk) write(try func() error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.failed != nil {
		return d.failed
	}
	err := try()
	for ; isFull(err) && d.ballast.Drop(); err = try() {
		d.lacksLocked(true)
	}
	if err != nil {
		d.failed = errors.Join(fmt.Errorf("writing the replicated log: %w", err), d.silence())
		d.fail(d.failed)
	}
	return d.failed
}

// isFull goes by the words, which are all that bbolt leaves of some errors.
func isFull(err error) bool {
	return err != nil && (strings.Contains(err.Error(), syscall.ENOSPC.Error()) || strings.Contains(err.Error(), syscall.EDQUOT.Error()))
}

// refill makes the ballast whole again, if there is room.
func (d *disk) refill() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lacksLocked(!d.ballast.Fill())
}

func (d *disk) lacksLocked(lacking bool) {
	if d.lacking != lacking {
		d.lacking = lacking
		d.short(lacking)
	}
}

func (d *disk) StoreLog(l *raft.Log) error { return d.StoreLogs([]*raft.Log{l}) }

func (d *disk) StoreLogs(l []*raft.Log) error {
	return d.write(func() error { return d.Store.StoreLogs(l) })
}

func (d *disk) DeleteRange(from, to uint64) error {
	return d.write(func() error { return d.Store.DeleteRange(from, to) })
}

// Set and SetUint64 do not tell raft of a failure, as nobody hears of the term or vote that was not kept.

func (d *disk) Set(key, value []byte) error {
	_ = d.write(func() error { return d.Store.Set(key, value) })
	return nil
}

func (d *disk) SetUint64(key []byte, value uint64) error {
	_ = d.write(func() error { return d.Store.SetUint64(key, value) })
	return nil
}
