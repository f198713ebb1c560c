package kstate

import (
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"time"

	"github.com/cilium/ebpf/btf"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A TerminalReader reads what waits in pseudo-terminals, which no system call shows without
// taking it out: it walks through their buffers in the kernel's memory. It may be used from any
// goroutine.
type TerminalReader struct {
	memory *kmem.Memory

	file                                       kmem.Field  // struct tty_file_private
	tty                                        structBytes // struct tty_struct
	link, port, stopped, suspended, discipline kmem.Field
	data                                       structBytes // struct n_tty_data
	head, tail, content, ends, literal         kmem.Field
	portBytes                                  structBytes // struct tty_port
	portHead, portOwner                        kmem.Field
	buffer                                     structBytes // struct tty_buffer
	bufferNext, committed, read, bufferData    kmem.Field
}

// A structBytes is how many bytes a struct of the kernel has.
type structBytes int

// TerminalState is what only the kernel's memory tells of a pair of pseudo-terminals.
type TerminalState struct {
	Input, Output image.TerminalQueue // what the slave, and what the master has to read
	Stopped       bool                // output is, as by ^S
	Suspended     bool                // it is, by TCOOFF
}

// NewTerminalReader loads what it takes. The caller needs CAP_BPF and CAP_PERFMON.
func NewTerminalReader() (*TerminalReader, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, fmt.Errorf("preparing to read terminals: %w", err)
	}
	r := &TerminalReader{}
	fields := func(name string, wanted map[string]*kmem.Field) structBytes {
		var s *btf.Struct
		if err = errors.Join(err, types.TypeByName(name, &s)); s == nil {
			return 0
		}
		for path, to := range wanted {
			var ok bool
			if *to, ok = kmem.Find(s, path); !ok {
				err = errors.Join(err, fmt.Errorf("struct %s has no %s", name, path))
			}
		}
		return structBytes(s.Size)
	}
	fields("tty_file_private", map[string]*kmem.Field{"tty": &r.file})
	r.tty = fields("tty_struct", map[string]*kmem.Field{"link": &r.link, "port": &r.port, "flow.stopped": &r.stopped, "flow.tco_stopped": &r.suspended, "disc_data": &r.discipline})
	r.data = fields("n_tty_data", map[string]*kmem.Field{"read_head": &r.head, "read_tail": &r.tail, "read_buf": &r.content, "read_flags": &r.ends, "lnext": &r.literal})
	r.portBytes = fields("tty_port", map[string]*kmem.Field{"buf.head": &r.portHead, "buf.lock.owner": &r.portOwner})
	r.buffer = fields("tty_buffer", map[string]*kmem.Field{"next": &r.bufferNext, "commit": &r.committed, "read": &r.read, "data": &r.bufferData})
	if err == nil {
		r.memory, err = kmem.NewMemory(types)
	}
	if err != nil {
		return nil, fmt.Errorf("preparing to read terminals: %w", err)
	}
	return r, nil
}

// Close unloads it. It may be nil.
func (r *TerminalReader) Close() error {
	if r == nil {
		return nil
	}
	return r.memory.Close()
}

// errMoving says that the kernel moves what was written from one buffer to the next.
var errMoving = errors.New("the terminal's buffers keep changing")

// Read reads the pair of which fd is the master, which nobody writes to meanwhile. What looks the
// same twice stands.
func (r *TerminalReader) Read(fd int) (*TerminalState, error) {
	const patience = time.Second
	var last *TerminalState
	for began := time.Now(); ; runtime.Gosched() {
		s, err := r.look(fd)
		if err == nil && last != nil && reflect.DeepEqual(s, last) {
			return s, nil
		}
		if last = s; err == nil {
			err = errMoving
		}
		if !errors.Is(err, errMoving) || time.Since(began) > patience {
			return nil, fmt.Errorf("reading terminal buffers: %w", err)
		}
	}
}

func (r *TerminalReader) look(fd int) (*TerminalState, error) {
	private, err := r.memory.Private(fd)
	if err != nil {
		return nil, err
	}
	at, err := r.pointer(private + uint64(r.file.Offset()))
	if err != nil {
		return nil, err
	}
	master, err := r.copy(at, r.tty)
	if err != nil {
		return nil, err
	}
	slave, err := r.copy(r.link.Number(master), r.tty)
	if err != nil {
		return nil, err
	}
	s := &TerminalState{}
	s.Stopped, s.Suspended = r.stopped.Number(slave) != 0, r.suspended.Number(slave) != 0
	if s.Output, err = r.queue(master); err == nil {
		s.Input, err = r.queue(slave)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// queue reads what one side has to read: what its line discipline holds (drivers/tty/n_tty.c),
// and what is still before that (drivers/tty/tty_buffer.c).
func (r *TerminalReader) queue(tty []byte) (q image.TerminalQueue, err error) {
	data, err := r.copy(r.discipline.Number(tty), r.data)
	if err != nil {
		return q, err
	}
	content, ends := r.content.Bytes(data), r.ends.Bytes(data)
	size := uint64(len(content))
	for i := r.tail.Number(data); i != r.head.Number(data) && uint64(len(q.Taken)) < size; i++ {
		at := i % size
		if ends[at/8]>>(at%8)&1 != 0 {
			q.Ends = append(q.Ends, len(q.Taken))
		}
		q.Taken = append(q.Taken, content[at])
	}
	q.Literal = r.literal.Number(data) != 0
	port, err := r.copy(r.port.Number(tty), r.portBytes)
	if err != nil {
		return q, err
	}
	for next := r.portHead.Number(port); next != 0; {
		head, err := r.copy(next, r.buffer)
		if err != nil {
			return q, err
		}
		from, to := r.read.Number(head), r.committed.Number(head)
		if to < from || to-from > image.MaxTerminal {
			return q, errors.New("buffer offsets out of range")
		}
		piece := make([]byte, to-from)
		if err := r.memory.Read(next+uint64(r.bufferData.Offset())+from, piece); err != nil {
			return q, err
		}
		q.Behind = append(q.Behind, piece...)
		next = r.bufferNext.Number(head)
	}
	// Who moves it has locked it: until then it may be in both.
	if port, err = r.copy(r.port.Number(tty), r.portBytes); err == nil && r.portOwner.Number(port) != 0 {
		err = errMoving
	}
	return q, err
}

func (r *TerminalReader) copy(at uint64, size structBytes) ([]byte, error) {
	b := make([]byte, size)
	return b, r.memory.Read(at, b)
}

func (r *TerminalReader) pointer(at uint64) (uint64, error) {
	b, err := r.copy(at, 8)
	return binary.NativeEndian.Uint64(b), err
}
