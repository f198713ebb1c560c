package relay

import (
	"encoding/json"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A Journal keeps what the next agent has to know of streams, by their names.
type Journal interface {
	WriteStream(name string, content any) error
	RemoveStream(name string) error
	// Streams are those that are in it, of this boot.
	Streams() (map[string]json.RawMessage, error)
}

// A phase is how far a stream has come.
type phase string

const (
	phaseOpen      phase = "open"
	phaseLeaving   phase = "leaving"   // undecided: its process may leave this host, on which it will be at home
	phaseEntering  phase = "entering"  // undecided: its process may come here
	phaseSuspended phase = "suspended" // undecided: its process is here, and may leave
	phaseOver      phase = "over"      // nothing is left of it here, which the host where it is at home may not know yet
)

// A record is one side of a stream.
type record struct {
	image.Relay       // but for what moves
	Away        bool  `json:"away"` // the process is on this host, and the stream at home on another one
	Phase       phase `json:"phase"`
	// Undecided is the migration that decides.
	Undecided string `json:"undecided,omitempty"`
	// Life says that it is the life of process PID.
	Life bool `json:"life,omitempty"`
	// Users are those whose processes alone its signals reach; none: everybody's.
	Users []uint32 `json:"users,omitempty"`
	// Of one that is leaving: where the frozen copy has the end that stays.
	PID   int    `json:"pid,omitempty"`
	Start uint64 `json:"start,omitempty"` // of the process: another one may have its id by then
	FD    int    `json:"fd,omitempty"`

	// Of a terminal: its number where the process is, and the program's settings at home.
	Number int           `json:"number,omitempty"`
	Modes  *unix.Termios `json:"modes,omitempty"`

	Keeper keeper `json:"keeper"`
}

// errGone says that the process of a stream is not there any more.
var errGone = errors.New("the stream's process has exited")

// process tells of the process: errGone if another one has its id by now.
func (r *record) process() (procfs.Stat, error) {
	stat, err := procfs.Process{PID: r.PID}.Stat()
	if errors.Is(err, procfs.ErrGone) || err == nil && stat.StartTime != r.Start {
		err = errGone
	}
	return stat, err
}

// there fails with errGone if nothing but its status is left of the process, either, and otherwise if that cannot be found
// out at present.
func (r *record) there() error {
	stat, err := r.process()
	if err == nil && stat.Exiting() {
		err = errGone
	}
	return err
}

// name is that of the record. Both sides of a stream can be on one host.
func (r *record) name() string {
	if r.Away {
		return r.ID + "-away"
	}
	return r.ID + "-home"
}

func (r *record) validate() error {
	switch r.Phase {
	case phaseOpen, phaseLeaving, phaseEntering, phaseSuspended, phaseOver:
		if r.ID != "" {
			return nil
		}
	}
	return fmt.Errorf("invalid stream record %q in phase %s", r.ID, r.Phase)
}

// undecided reports one about which a migration decides.
func (r *record) undecided() bool { return r.Phase != phaseOpen && r.Phase != phaseOver }

// sends reports the side that takes what flows out of its pipe.
func (r *record) sends() bool { return r.Input != r.Away }

func (h *Host) write(r *record) error {
	if err := h.config.Journal.WriteStream(r.name(), r); err != nil {
		return fmt.Errorf("writing a stream to the journal: %w", err)
	}
	return nil
}
