package netsock

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// A TouchedSocket is a connection of which Arrive changes something for an instant, with what that is to be.
type TouchedSocket struct {
	kind.Place
	Owner    *image.Owner // for urgent data; nil: it has none
	Nonblock bool         // for one that was refused
}

// SettledConnections are those of a process that crossed ahead of the freeze. They have only to leave repair mode, and are many.
type SettledConnections struct {
	_     struct{} `cbor:",toarray"`
	PID   int
	FDs   []int
	Rest  *tcprepair.Socket // of each
	early []int             // their places in EarlyConnections
}

// Settled lists them, together where they are alike.
func Settled(m *image.Image, early *EarlyConnections) (all []SettledConnections) {
	type alike struct {
		pid  int
		rest *tcprepair.Socket
	}
	places := make(map[alike]int)
	for _, h := range kind.HeldFiles(m, isEarly) {
		rest := early.made[h.Early-1].rest
		at, ok := places[alike{h.PID, rest}]
		if !ok {
			at = len(all)
			places[alike{h.PID, rest}] = at
			all = append(all, SettledConnections{PID: h.PID, Rest: rest})
		}
		all[at].FDs, all[at].early = append(all[at].FDs, h.FD), append(all[at].early, h.Early-1)
	}
	return all
}

// Activate lets them live, by descriptors that are ours still, if there are any.
func (c *SettledConnections) Activate(restorer *tcprepair.Restorer, early *EarlyConnections) (lost []error) {
	if len(c.early) == 0 {
		all := make([]Connection, len(c.FDs))
		for i, fd := range c.FDs {
			all[i] = Connection{Place: kind.Place{PID: c.PID, FD: fd}, Rest: c.Rest}
		}
		return ForEach(all, restorer.Activate)
	}
	errs := make([]error, len(c.early))
	_ = kind.InParallel(len(c.early), func(i int) error { // has nothing to tell
		own := &early.made[c.early[i]]
		if err := errors.Join(restorer.Activate(own.fd, c.Rest), own.close()); err != nil {
			errs[i] = fmt.Errorf("the TCP connection at descriptor %d of process %d: %w", c.FDs[i], c.PID, err)
		}
		return nil
	})
	c.early = nil // another time they are borrowed
	return slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// Arrive goes on with a connection. Of its urgent data the program was told when the peer sent it: the
// signal (SIGURG) is not to come again, now that it is made here. One that it fails for is reset.
func Arrive(fd int, s *tcprepair.Socket) error {
	if s.Urgent == 0 {
		return tcprepair.Arrive(fd, s)
	}
	owner, err := file.FileOwner(fd)
	if err == nil && owner.ID != 0 {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETOWN, 0)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("suppressing SIGURG: %w", err), tcprepair.Reset(fd))
	}
	err = tcprepair.Arrive(fd, s)
	if failed := file.SetFileOwner(fd, &owner); failed != nil {
		return errors.Join(err, failed, tcprepair.Reset(fd))
	}
	return err
}
