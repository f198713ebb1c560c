package kstate

import (
	"encoding/binary"
	"iter"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// words yields the non-zero pointers of an array with their indexes.
func words(array []byte) iter.Seq2[int, uint64] {
	return func(yield func(int, uint64) bool) {
		for i := range len(array) / 8 {
			if w := binary.NativeEndian.Uint64(array[8*i:]); w != 0 && !yield(i, w) {
				return
			}
		}
	}
}

// table reads an array of pointers whose address and length are members of a struct.
func table(c kmem.Struct, array, length string) iter.Seq2[int, uint64] {
	const most = 1 << 20 // IORING_MAX_FIXED_FILES
	return words(c.Raw(c.Number(array), 8*int(min(c.Number(length), most))))
}

// requests counts the requests in flight and lists those that wait for an event.
func (r *RingReader) requests(c kmem.Struct, s *RingState) {
	s.InFlight = r.allocated(c)
	for range nodes(c, c.Address("submit_state.free_list")) {
		s.InFlight--
	}
	if s.InFlight == 0 {
		return
	}
	node := c.Other("io_kiocb", c.At).Address("hash_node") - c.At
	for _, name := range []string{"cancel_table", "cancel_table_locked"} {
		if !c.IsSet(name + ".hbs") {
			continue
		}
		const bucketBytes = 64 // ____cacheline_aligned_in_smp
		for i := range uint64(1) << min(c.Number(name+".hash_bits"), 16) {
			for at := range nodes(c, c.Other("io_hash_bucket", c.Number(name+".hbs")+i*bucketBytes).Address("list")) {
				r.armed(c.Other("io_kiocb", at-node), s)
			}
		}
	}
	for _, list := range []string{"waitid_list", "futex_list", "cancelable_uring_cmd"} {
		if !c.IsSet(list) {
			continue
		}
		for at := range nodes(c, c.Address(list)) {
			s.Waiting = append(s.Waiting, r.opcodeName(c.Other("io_kiocb", at-node).Number("opcode")))
		}
	}
	for range nodes(c, c.Address("timeout_list")) {
		s.Waiting = append(s.Waiting, "IORING_OP_TIMEOUT")
	}
	if len(s.Waiting)+len(s.Polls) == 0 { // the following requests wait only for disk requests
		return
	}
	for _, l := range [][2]string{{"ltimeout_list", "IORING_OP_LINK_TIMEOUT"}, {"defer_list", "a request behind IOSQE_IO_DRAIN"}} {
		for range nodes(c, c.Address(l[0])) {
			s.Waiting = append(s.Waiting, l[1])
		}
	}
}

// allocated counts the requests that are in flight or on the submitter's free list.
func (r *RingReader) allocated(c kmem.Struct) int {
	if r.has["io_ring_ctx.nr_req_allocated"] { // Linux 6.16
		return int(c.Number("nr_req_allocated"))
	}
	const idle, flags = 1<<63 + 1, 3 // PERCPU_COUNT_BIAS and the file's reference; bits of the pointer
	references := c.Follow("refs.data", "percpu_ref_data").Number("count")
	for _, offset := range r.perCPU {
		references += c.Word(c.Number("refs.percpu_count_ptr")&^flags + offset)
	}
	if c.IsSet("locked_free_nr") {
		references -= c.Number("locked_free_nr")
	}
	return int(references - idle)
}

// armed records a request that waits for a file to become ready.
func (r *RingReader) armed(request kmem.Struct, s *RingState) {
	const (
		pollAdd  = 6      // IORING_OP_POLL_ADD
		skipFlag = 1 << 6 // REQ_F_CQE_SKIP
	)
	switch opcode := request.Number("opcode"); {
	case opcode != pollAdd:
		s.Waiting = append(s.Waiting, r.opcodeName(opcode))
		return
	case request.IsSet("link"):
		s.Waiting = append(s.Waiting, r.opcodeName(request.Follow("link", "io_kiocb").Number("opcode"))+" linked to a poll")
		return
	}
	owner := request
	if r.has["io_kiocb.tctx"] { // Linux 6.13
		owner = request.Follow("tctx", "io_uring_task")
	}
	events := uint32(request.Other("io_poll", request.At).Number("events"))
	s.Polls = append(s.Polls, RingPoll{File: request.Number("file"), RingPoll: image.RingPoll{
		Data: request.Number("cqe.user_data"), FD: int(int32(request.Number("cqe.fd"))), Thread: threadID(owner.Follow("task", "task_struct")),
		Events: events & (0xffff | unix.EPOLLEXCLUSIVE), Multishot: events&unix.EPOLLONESHOT == 0, Silent: request.Number("flags")&skipFlag != 0,
	}})
}

func (r *RingReader) files(c kmem.Struct, s *RingState) {
	const flags = 7 // in the low bits of file_ptr
	if !r.has["io_ring_ctx.file_table.data.nr"] {
		s.FileSlots = uint32(c.Number("nr_user_files"))
		for slot, file := range table(c, "file_table.files", "nr_user_files") {
			s.Files = append(s.Files, RingFile{uint32(slot), file &^ flags, oldTag(c, "file_data", slot)})
		}
		return
	}
	s.FileSlots = uint32(c.Number("file_table.data.nr"))
	for slot, at := range table(c, "file_table.data.nodes", "file_table.data.nr") {
		node := c.Other("io_rsrc_node", at)
		s.Files = append(s.Files, RingFile{uint32(slot), node.Number("file_ptr") &^ flags, node.Number("tag")})
	}
}

func (r *RingReader) buffers(c kmem.Struct, s *RingState) {
	add := func(slot int, buffer kmem.Struct, tag uint64) {
		at := image.AddressRange{Start: buffer.Number("ubuf")}
		if r.has["io_mapped_ubuf.len"] {
			at.End = at.Start + buffer.Number("len")
		} else {
			at.End = buffer.Number("ubuf_end")
		}
		if at.Start < at.End { // older kernels fill empty slots with an impossible range
			s.Buffers = append(s.Buffers, image.RingBuffer{Slot: uint32(slot), Range: at, Tag: tag})
		}
	}
	if !r.has["io_ring_ctx.buf_table.nr"] {
		s.BufferSlots = uint32(c.Number("nr_user_bufs"))
		for slot, at := range table(c, "user_bufs", "nr_user_bufs") {
			add(slot, c.Other("io_mapped_ubuf", at), oldTag(c, "buf_data", slot))
		}
		return
	}
	s.BufferSlots = uint32(c.Number("buf_table.nr"))
	for slot, at := range table(c, "buf_table.nodes", "buf_table.nr") {
		node := c.Other("io_rsrc_node", at)
		add(slot, node.Follow("buf", "io_mapped_ubuf"), node.Number("tag"))
	}
}

// oldTag reads a tag from the two-level table that kernels before 6.13 have.
func oldTag(c kmem.Struct, data string, slot int) uint64 {
	const perPage = image.PageSize / 8
	page := c.Word(c.Follow(data, "io_rsrc_data").Number("tags") + uint64(slot/perPage*8))
	return c.Word(page + uint64(slot%perPage*8))
}
