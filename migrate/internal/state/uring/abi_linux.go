package uring

import (
	"structs"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// From include/uapi/linux/io_uring.h.
const (
	setupIOPoll       = 1 << 0
	setupSQPoll       = 1 << 1
	setupSQAffinity   = 1 << 2
	setupCQSize       = 1 << 3
	setupAttachWQ     = 1 << 5
	setupDisabled     = 1 << 6
	setupSQE128       = 1 << 10
	setupCQE32        = 1 << 11
	setupSingleIssuer = 1 << 12
	setupDeferTaskrun = 1 << 13
	setupNoMmap       = 1 << 14
	setupNoSQArray    = 1 << 16
	setupKnown        = 1<<20 - 1 // up to IORING_SETUP_SQE_MIXED

	enterGetEvents = 1 << 0
	enterSQWakeup  = 1 << 1

	offsetSQRing = 0
	offsetCQRing = 0x8000000
	offsetSQEs   = 0x10000000

	opPollAdd = 6
	opMsgRing = 40

	sqeSkipSuccess   = 1 << 6
	pollAddMulti     = 1 << 0
	msgRingFlagsPass = 1 << 1

	registerEventfd        = 4
	registerEventfdAsync   = 7
	registerFiles2         = 13
	registerFilesUpdate2   = 14
	registerBuffers2       = 15
	registerBuffersUpdate  = 16
	registerMaxWorkers     = 19
	registerRingFDs        = 20
	registerFileAllocRange = 25
	registerClock          = 29

	registerSparse = 1 << 0
)

// paramsABI is struct io_uring_params.
type paramsABI struct {
	_                    structs.HostLayout
	sqEntries, cqEntries uint32
	flags                uint32
	pollCPU, pollIdle    uint32
	_                    [5]uint32
	sq                   struct {
		head, tail, _, _, flags, dropped, array uint32
		_                                       [3]uint32
	}
	cq struct {
		head, tail, _, _, overflow, cqes, flags uint32
		_                                       [3]uint32
	}
}

// entryABI is struct io_uring_sqe. The zero value is IORING_OP_NOP.
type entryABI struct {
	_             structs.HostLayout
	opcode, flags uint8
	_             uint16
	fd            int32
	offset, addr  uint64
	length        uint32
	opFlags       uint32
	data          uint64
	_             uint32
	fileIndex     uint32
	_             [2]uint64
}

// tableABI is struct io_uring_rsrc_register.
type tableABI struct {
	_            structs.HostLayout
	slots, flags uint32
	_            [3]uint64
}

// updateABI is struct io_uring_rsrc_update2. Its first half is struct io_uring_rsrc_update.
type updateABI struct {
	_          structs.HostLayout
	slot, _    uint32
	data, tags uint64
	count, _   uint32
}

const (
	entryBytes      = 64
	completionBytes = 16
	tableBytes      = 32
	updateBytes     = 32
)

// paramsFor returns the parameters that recreate a ring. It gets its own workers and SQPOLL thread.
func paramsFor(s image.RingShape) paramsABI {
	return paramsABI{sqEntries: s.SQEntries, cqEntries: s.CQEntries, flags: s.Flags&^setupAttachWQ | setupCQSize}
}

func (p *paramsABI) offsets() image.RingOffsets {
	o := image.RingOffsets{SQHead: p.sq.head, SQTail: p.sq.tail, CQHead: p.cq.head, CQTail: p.cq.tail, SQFlags: p.sq.flags, CQEs: p.cq.cqes}
	if p.flags&setupNoSQArray == 0 {
		o.Array = p.sq.array
	}
	return o
}

// regionBytes returns the sizes of the two shared regions.
func regionBytes(s image.RingShape, o image.RingOffsets) (queues, entries int) {
	queues, entries = int(s.CQEntries)*completionBytes, int(s.SQEntries)*entryBytes
	if s.Flags&setupCQE32 != 0 {
		queues *= 2
	}
	if s.Flags&setupSQE128 != 0 {
		entries *= 2
	}
	if o.Array != 0 {
		return int(o.Array + 4*s.SQEntries), entries
	}
	return int(o.CQEs) + queues, entries
}

// isBound reports whether only the program's own threads can create the ring.
func isBound(s image.RingShape) bool { return s.Flags&(setupSQPoll|setupSingleIssuer) != 0 }
