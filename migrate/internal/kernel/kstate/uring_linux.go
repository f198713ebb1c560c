package kstate

import (
	"errors"
	"fmt"
	"iter"
	"strings"

	"github.com/cilium/ebpf/btf"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A RingReader reads io_uring instances from kernel memory (include/linux/io_uring_types.h). fdinfo
// shows neither their flags nor their requests, and cancelling a request would change the ring.
// It may be used from any goroutine. A nil reader returns errors.ErrUnsupported.
type RingReader struct {
	structs *kmem.Structs
	perCPU  []uint64
	has     map[string]bool // "struct.member"
	opcodes map[uint64]string
	offsets image.RingOffsets
}

// ringMembers lists the members of all supported kernels. Each kernel lacks some.
var ringMembers = map[string][]string{
	"io_ring_ctx": {
		"flags", "rings", "sq_array", "sq_entries", "cq_entries", "cached_sq_head", "cached_cq_tail", "submitter_task", "clockid",
		"sq_data", "sq_thread_idle", "iowq_limits", "io_ev_fd", "file_alloc_start", "file_alloc_end",
		"file_table.data.nr", "file_table.data.nodes", "buf_table.nr", "buf_table.nodes",
		"file_table.files", "nr_user_files", "file_data", "user_bufs", "nr_user_bufs", "buf_data",
		"cancel_table.hbs", "cancel_table.hash_bits", "cancel_table_locked.hbs", "cancel_table_locked.hash_bits",
		"timeout_list", "ltimeout_list", "defer_list", "waitid_list", "futex_list", "cancelable_uring_cmd", "cq_overflow_list", "tctx_list",
		"nr_req_allocated", "submit_state.free_list", "locked_free_nr", "refs.percpu_count_ptr", "refs.data",
		"io_bl", "io_bl_xa.xa_head", "personalities.xa_head", "zcrx_ctxs.xa_head", "ifq", "param_region.nr_pages", "napi_busy_poll_dt", "napi_enabled",
		"napi_track_mode", "restrictions.registered", "restrictions.op_registered", "restrictions.reg_registered", "restrictions.bpf_filters", "bpf_ops",
	},
	"io_kiocb":        {"file", "opcode", "flags", "cqe.user_data", "cqe.fd", "tctx", "task", "hash_node", "link"},
	"io_poll":         {"events"},
	"io_hash_bucket":  {"list"},
	"io_uring_task":   {"task", "registered_rings"},
	"io_tctx_node":    {"task"},
	"io_sq_data":      {"sq_cpu"},
	"io_ev_fd":        {"cq_ev_fd", "eventfd_async"},
	"io_overflow_cqe": {"cqe.user_data", "cqe.res", "cqe.flags"},
	"io_rsrc_node":    {"tag", "file_ptr", "buf"},
	"io_rsrc_data":    {"tags"},
	"io_mapped_ubuf":  {"ubuf", "len", "ubuf_end"},
	"percpu_ref_data": {"count"},
	"task_struct":     {"thread_pid", "io_uring"},
	"pid":             {"level", "numbers"},
	"upid":            {"nr"},
}

// NewRingReader loads the reader. The caller needs CAP_BPF and CAP_PERFMON.
func NewRingReader() (*RingReader, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	r := &RingReader{has: make(map[string]bool), opcodes: make(map[uint64]string)}
	for name, members := range ringMembers {
		for _, member := range members {
			r.has[name+"."+member] = kmem.Has(types, name, member)
		}
	}
	var opcodes *btf.Enum
	if types.TypeByName("io_uring_op", &opcodes) == nil {
		for _, v := range opcodes.Values {
			r.opcodes[v.Value] = v.Name
		}
	}
	var rings *btf.Struct
	if types.TypeByName("io_rings", &rings) == nil { // absent without CONFIG_IO_URING
		o := &r.offsets
		for member, to := range map[string]*uint32{
			"sq.head": &o.SQHead, "sq.tail": &o.SQTail, "cq.head": &o.CQHead, "cq.tail": &o.CQTail, "sq_flags": &o.SQFlags, "cqes": &o.CQEs,
		} {
			f, _ := kmem.Find(rings, member)
			*to = uint32(f.Offset())
		}
	}
	if r.perCPU, err = kmem.PerCPU(types); err != nil {
		return nil, err
	}
	if r.structs, err = kmem.NewStructs(types, ringMembers); err != nil {
		return nil, err
	}
	return r, nil
}

// Close unloads the reader.
func (r *RingReader) Close() error {
	if r == nil {
		return nil
	}
	return r.structs.Close()
}

// RingState is the kernel's side of a ring. Files are kernel addresses (see [RingReader.File]),
// and threads have their IDs in their own PID namespace.
type RingState struct {
	image.RingShape
	Offsets              image.RingOffsets
	Submitted, Completed uint32
	InFlight             int      // all requests, including polls
	Waiting              []string // requests other than polls that wait for an event
	Unsupported          []string // registrations
	Threads              []int    // that have submitted requests
	Issuer               int
	PollCPU, PollIdle    uint32
	Clock                uint32
	MaxWorkers           [2]uint32
	AllocRange           [2]uint32
	Overflow             []image.RingCompletion
	Polls                []RingPoll
	FileSlots            uint32
	Files                []RingFile
	BufferSlots          uint32
	Buffers              []image.RingBuffer
	Event                uint64 // struct eventfd_ctx; see [RingReader.Private]
	EventAsync           bool
	Aliases              []image.RingAlias
}

// A RingPoll is a pending poll. Its FD is only a hint, and its Thread an ID.
type RingPoll struct {
	image.RingPoll
	File uint64
}

// A RingFile is a registered file.
type RingFile struct {
	Slot      uint32
	File, Tag uint64
}

// File returns the address of the struct file behind one of the caller's descriptors.
func (r *RingReader) File(fd int) (uint64, error) { return r.structs.File(fd) }

// Private returns the private data of that file.
func (r *RingReader) Private(fd int) (uint64, error) { return r.structs.Private(fd) }

func (r *RingReader) context(fd int) (kmem.Struct, error) {
	if r == nil {
		return kmem.Struct{}, errors.ErrUnsupported
	}
	at, err := r.structs.Private(fd)
	if err != nil {
		return kmem.Struct{}, err
	}
	c := r.structs.Struct("io_ring_ctx", at)
	return c, c.Err()
}

// Buffers returns the registered buffers of a ring. If it is in use, the result may be inconsistent.
func (r *RingReader) Buffers(fd int) ([]image.RingBuffer, error) {
	c, err := r.context(fd)
	if err != nil {
		return nil, err
	}
	var s RingState
	r.buffers(c, &s)
	return s.Buffers, c.Err()
}

// Read reads the ring behind one of the caller's descriptors. The result is consistent only
// if the ring did not change meanwhile, which a second call shows.
func (r *RingReader) Read(fd int) (*RingState, error) {
	c, err := r.context(fd)
	if err != nil {
		return nil, err
	}
	file, err := r.File(fd)
	if err != nil {
		return nil, err
	}
	u32 := func(member string) uint32 { return uint32(c.Number(member)) }
	limits := c.Number("iowq_limits")
	s := &RingState{
		RingShape: image.RingShape{Flags: u32("flags"), SQEntries: u32("sq_entries"), CQEntries: u32("cq_entries")},
		Offsets:   r.offsets, Submitted: u32("cached_sq_head"), Completed: u32("cached_cq_tail"), Clock: unix.CLOCK_MONOTONIC,
		MaxWorkers: [2]uint32{uint32(limits), uint32(limits >> 32)}, AllocRange: [2]uint32{u32("file_alloc_start"), u32("file_alloc_end")},
	}
	if c.IsSet("sq_array") {
		s.Offsets.Array = uint32(c.Number("sq_array") - c.Number("rings"))
	}
	if r.has["io_ring_ctx.clockid"] {
		s.Clock = u32("clockid")
	}
	if c.IsSet("submitter_task") {
		s.Issuer = threadID(c.Follow("submitter_task", "task_struct"))
	}
	if c.IsSet("sq_data") {
		var tick unix.Timespec
		if err := unix.ClockGetres(unix.CLOCK_MONOTONIC_COARSE, &tick); err != nil {
			return nil, err
		}
		s.PollCPU = uint32(max(int32(c.Follow("sq_data", "io_sq_data").Number("sq_cpu")), 0))
		s.PollIdle = uint32(c.Number("sq_thread_idle") * uint64(tick.Nano()) / 1e6)
	}
	if c.IsSet("io_ev_fd") {
		event := c.Follow("io_ev_fd", "io_ev_fd")
		s.Event, s.EventAsync = event.Number("cq_ev_fd"), event.IsSet("eventfd_async")
	}
	for at := range nodes(c, c.Address("cq_overflow_list")) {
		o := c.Other("io_overflow_cqe", at)
		s.Overflow = append(s.Overflow, image.RingCompletion{Data: o.Number("cqe.user_data"), Result: int32(o.Number("cqe.res")), Flags: uint32(o.Number("cqe.flags"))})
	}
	r.threads(c, file, s)
	r.requests(c, s)
	r.files(c, s)
	r.buffers(c, s)
	s.Unsupported = r.unsupported(c)
	return s, c.Err()
}

// nodes yields the nodes of a list_head, an hlist_head or a singly linked list. It ends even if the list changes.
func nodes(s kmem.Struct, head uint64) iter.Seq[uint64] {
	const most = 1 << 22
	return func(yield func(uint64) bool) {
		for at, n := s.Word(head), 0; at != 0 && at != head && n < most && s.Err() == nil && yield(at); n++ {
			at = s.Word(at)
		}
	}
}

// threadID returns the ID of a task in its own PID namespace, or 0 if it has exited.
func threadID(task kmem.Struct) int {
	if !task.IsSet("thread_pid") {
		return 0
	}
	const upidBytes = 16
	pid := task.Follow("thread_pid", "pid")
	return int(pid.Other("upid", pid.Address("numbers")+pid.Number("level")*upidBytes).Number("nr"))
}

func (r *RingReader) threads(c kmem.Struct, file uint64, s *RingState) {
	for at := range nodes(c, c.Address("tctx_list")) {
		task := c.Other("io_tctx_node", at).Follow("task", "task_struct")
		tid := threadID(task)
		if s.Threads = append(s.Threads, tid); !task.IsSet("io_uring") {
			continue
		}
		for slot, ring := range words(task.Follow("io_uring", "io_uring_task").Bytes("registered_rings")) {
			if ring == file {
				s.Aliases = append(s.Aliases, image.RingAlias{Thread: tid, Slot: uint32(slot)})
			}
		}
	}
}

func (r *RingReader) unsupported(c kmem.Struct) (all []string) {
	for _, u := range []struct{ members, name string }{
		{"io_bl io_bl_xa.xa_head", "provided buffers"},
		{"personalities.xa_head", "registered personalities"},
		{"restrictions.registered restrictions.op_registered restrictions.reg_registered restrictions.bpf_filters bpf_ops", "restrictions or BPF programs"},
		{"zcrx_ctxs.xa_head ifq", "a zero-copy receive queue"},
		{"param_region.nr_pages", "a registered wait region"},
	} {
		for member := range strings.FieldsSeq(u.members) {
			if c.IsSet(member) {
				all = append(all, u.name)
				break
			}
		}
	}
	const napiInactive = 255 // IO_URING_NAPI_TRACKING_INACTIVE
	if c.IsSet("napi_enabled") || r.has["io_ring_ctx.napi_track_mode"] && c.Number("napi_track_mode") != napiInactive {
		all = append(all, "NAPI busy polling")
	}
	return all
}

func (r *RingReader) opcodeName(opcode uint64) string {
	if name, ok := r.opcodes[opcode]; ok {
		return name
	}
	return fmt.Sprintf("opcode %d", opcode)
}
