package kind

import (
	"encoding/binary"
	"math"
	"path/filepath"
	"strconv"
	"strings"
	"structs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// LimitABI is struct rlimit64 (include/uapi/linux/resource.h).
type LimitABI struct {
	_    structs.HostLayout
	Soft uint64
	Hard uint64
}

// SigeventABI is struct sigevent (include/uapi/asm-generic/siginfo.h).
type SigeventABI struct {
	_      structs.HostLayout
	Value  uint64
	Signo  int32
	Notify int32
	TID    int32
	_      [11]int32
}

// Uint64s reads numbers that a remote call has left in memory.
func Uint64s(raw []byte) []uint64 {
	all := make([]uint64, len(raw)/8)
	for i := range all {
		all[i] = binary.NativeEndian.Uint64(raw[8*i:])
	}
	return all
}

// OwnHardLimit is the most that a shell, which inherits the agent's limits, can have.
func OwnHardLimit(number int) uint64 {
	var l unix.Rlimit
	if number >= procfs.LimitCount || unix.Getrlimit(number, &l) != nil {
		return math.MaxUint64
	}
	return l.Max
}

// MqueueMagic is MQUEUE_MAGIC (ipc/mqueue.c).
const MqueueMagic = 0x19800202

// Ways to be told (include/uapi/asm-generic/siginfo.h).
const (
	SigevSignal = 0
	SigevNone   = 1
)

// maxProcessors is the most that Linux is built for (NR_CPUS_RANGE_END, arch/x86/Kconfig).
const maxProcessors = 8192

// ParseProcessors reads a list as "0-3,8". What does not look like one is left out.
func ParseProcessors(text string) []int {
	var all []int
	for part := range strings.SplitSeq(strings.TrimSpace(text), ",") {
		first, last, isRange := strings.Cut(part, "-")
		if !isRange {
			last = first
		}
		from, err1 := strconv.Atoi(first)
		to, err2 := strconv.Atoi(last)
		if err1 != nil || err2 != nil || from < 0 || to >= maxProcessors || len(all) > 0 && from <= all[len(all)-1] {
			continue
		}
		for cpu := from; cpu <= to; cpu++ {
			all = append(all, cpu)
		}
	}
	return all
}

// segmentName is how the kernel names System V shared memory (shmget(2)), whose inode is its
// identifier.
const segmentName = "/SYSV"

// IsSegment reports whether a name in /proc is that of a segment.
func IsSegment(name string) bool {
	return strings.HasPrefix(name, segmentName) && filepath.Dir(name) == "/"
}

// HasInode reports whether there is a file behind a mapping. The first segment of a host has 0.
func HasInode(v *procfs.VMA) bool { return v.Inode != 0 || IsSegment(v.Name) }
