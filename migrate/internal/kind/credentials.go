package kind

import (
	"context"
	"slices"
	"structs"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/parasite"
)

// capabilityABI is struct __user_cap_header_struct and two of
// __user_cap_data_struct (include/uapi/linux/capability.h).
type capabilityHeader struct {
	_       structs.HostLayout
	version uint32
	pid     int32
}

type capabilityData struct {
	_    structs.HostLayout
	sets [2]struct{ effective, permitted, inheritable uint32 }
}

const capabilityVersion3 = 0x20080522

func Capset(b *parasite.Batch, effective, permitted, inheritable uint64) {
	header := capabilityHeader{version: capabilityVersion3}
	var data capabilityData
	effective &= permitted
	for i := range data.sets {
		data.sets[i].effective = uint32(effective >> (32 * i))
		data.sets[i].permitted = uint32(permitted >> (32 * i))
		data.sets[i].inheritable = uint32(inheritable >> (32 * i))
	}
	b.Call(unix.SYS_CAPSET, parasite.Struct(b, &header), parasite.Struct(b, &data))
}

// OwnCapabilities are those that this process, and so a shell of its making, has.
func OwnCapabilities() uint64 {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	if err := unix.Capget(&header, &data[0]); err != nil {
		return 0
	}
	return uint64(data[0].Permitted) | uint64(data[1].Permitted)<<32
}

// A Peer is who has called socketpair(2), connect(2) or listen(2), as the other end sees it.
type Peer struct {
	PID      int
	UID, GID uint32
}

// Get has a shell make the call that makes one, as this user, and returns its identifier.
func (p Peer) Get(ctx context.Context, shell *parasite.Process, get func(*parasite.Batch) int) (int, error) {
	b := shell.First().Batch(ctx)
	var call int
	p.As(b, func() { call = get(b) })
	// What is made when nobody waits for its identifier any more would be there until this host is started anew.
	if err := b.RunAll(context.WithoutCancel(ctx)); err != nil {
		return 0, err
	}
	id, err := b.Result(call)
	return int(id), err
}

// MakerOf is the process of the tree that a peer is, or the first one.
func (r *TreeRestore) MakerOf(p Peer) *ProcessRestore {
	for _, all := range [][]*ProcessRestore{r.Processes, r.Zombies} {
		if i := slices.IndexFunc(all, func(maker *ProcessRestore) bool { return maker.Process.PID == p.PID }); i >= 0 {
			return all[i]
		}
	}
	return r.Processes[0]
}

// As adds a call that is made as the user whom the other end is to see.
func (p Peer) As(b *parasite.Batch, call func()) {
	none := ^uintptr(0)
	b.Call(unix.SYS_SETRESGID, none, uintptr(p.GID), none)
	b.Call(unix.SYS_SETRESUID, none, uintptr(p.UID), none)
	call()
	b.Call(unix.SYS_SETRESUID, none, 0, none)
	b.Call(unix.SYS_SETRESGID, none, 0, none)
}
