package kind

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"structs"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// A chute is a pair of unix sockets by which a shell gets descriptors of this process. The shell makes it: one in a PID
// namespace of its own could not name this process to take anything from it.
type chute struct {
	ours   int
	theirs uintptr
	spare  uintptr // the shell's descriptor of our end, which it is to close
}

func openChute(ctx context.Context, shell *parasite.Process) (chute, error) {
	var ends [2]int32
	b := shell.First().Batch(ctx)
	at := parasite.Struct(b, &ends)
	b.Call(unix.SYS_SOCKETPAIR, unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0, at)
	if err := b.RunAll(ctx); err != nil {
		return chute{}, fmt.Errorf("creating a descriptor-passing socketpair in the skeleton process: %w", err)
	}
	parasite.Into(b, at, &ends)
	ours, err := Duplicate(shell.PID(), int(ends[1]))
	return chute{ours, uintptr(ends[0]), uintptr(ends[1])}, err
}

// Give gives the shell duplicates of a few descriptors of this process, and returns the number of the first. Before HandOver
// they become 1, 2 and so on.
func Give(ctx context.Context, shell *parasite.Process, own ...int) (uintptr, error) {
	c, err := openChute(ctx, shell)
	if err != nil {
		return 0, err
	}
	defer unix.Close(c.ours)
	p := parcel{script: &Script{ctx: ctx, shell: shell}, from: c.ours, to: c.theirs, files: own, cloexec: true}
	p.script.Call(unix.SYS_CLOSE, c.spare) // which is the lowest number that is free then
	p.send()
	p.script.Call(unix.SYS_CLOSE, c.theirs)
	if err := p.script.Run(); err != nil {
		return 0, fmt.Errorf("passing a descriptor to the skeleton process: %w", err)
	}
	return c.spare, nil
}

// stagedChutes maps skeletons to the agent's ends of the chutes that they keep from pre-copy on, so that the freeze need not wait for one.
type stagedChutes struct{ sync.Map }

var chutesOf = PerPrestage(Zero[stagedChutes])

// Close closes the chutes that were not used.
func (all *stagedChutes) Close() error {
	var fds []int
	all.Range(func(shell, ours any) bool {
		all.Delete(shell)
		fds = append(fds, ours.(int))
		return true
	})
	return closeRuns(fds)
}

// stageChute gives a skeleton its chute. It comes after the skeleton's pre-staged descriptors.
func stageChute(r *ProcessRestore) error {
	if r.Prestaged.NoFastPath {
		return nil
	}
	c, err := openChute(r.Ctx, r.Shell)
	if err != nil {
		return err
	}
	chutesOf(r.Prestaged).Store(r.Shell, c.ours)
	r.Queue().Call(unix.SYS_DUP3, c.theirs, stagedChuteFD, unix.O_CLOEXEC)
	r.Queue().Call(unix.SYS_CLOSE_RANGE, c.theirs, c.spare, 0)
	return nil
}

// stagedChute returns the agent's end of the skeleton's chute, or -1.
func (r *ProcessRestore) stagedChute() int {
	if ours, ok := chutesOf(r.Prestaged).Load(r.Shell); ok && !r.Shares() {
		return ours.(int)
	}
	return -1
}

// Lend is [Give] for one descriptor before HandOver, but may queue its calls. The caller has the skeleton close it.
func (r *ProcessRestore) Lend(own int) (uintptr, error) {
	ours := r.stagedChute()
	if ours < 0 {
		return Give(r.Ctx, r.Shell, own)
	}
	p := parcel{script: r.Queue(), from: ours, to: stagedChuteFD, files: []int{own}, cloexec: true}
	p.send()
	return 0, p.script.Err // the lowest free number
}

// HandOver gives the skeleton its final descriptor table.
func (r *ProcessRestore) HandOver() error {
	table := slices.Clone(r.Process.Descriptors)
	slices.SortFunc(table, func(a, b image.Descriptor) int { return cmp.Compare(a.FD, b.FD) })
	kept := StagedFilesOf(r.Prestaged).kept(r.Shell, table)
	err := handOver(r.Queue(), r.stagedChute(), table, kept, func(i image.Index) int { return r.Files[i] })
	if err != nil || !r.Prestaged.Verify {
		return err
	}
	if err := r.Flush(); err != nil {
		return err
	}
	return r.verifyTable()
}

// closeOthers closes the pre-staged or inherited descriptors that are not kept.
func closeOthers(s *Script, table []image.Descriptor, kept []bool) {
	from := FirstStagedFD
	for i, d := range table {
		if !kept[i] {
			continue
		}
		if d.FD > from {
			s.Call(unix.SYS_CLOSE_RANGE, uintptr(from), uintptr(d.FD-1), 0)
		}
		from = d.FD + 1
	}
	s.Call(unix.SYS_CLOSE_RANGE, uintptr(from), math.MaxUint32, 0)
}

// handOver completes a sorted table, of which the skeleton has the kept entries. Descriptors arrive
// in messages, many at a time, and take the lowest free numbers. Small gaps are filled meanwhile, so
// that most arrive at their final number.
// staged is the agent's end of the skeleton's chute, or -1. The caller runs the script.
func handOver(s *Script, staged int, table []image.Descriptor, kept []bool, own func(image.Index) int) (err error) {
	const passing = 2 // numbers that are used meanwhile
	theirs := uintptr(passing)
	if len(table) > 0 {
		theirs = max(theirs, uintptr(table[len(table)-1].FD+1))
	}
	if theirs >= FirstStagedFD { // any limit allows the others
		if err := raiseDescriptorLimit(s.ctx, s.shell, int(theirs)+1); err != nil {
			return err
		}
	}
	c := chute{ours: staged, theirs: stagedChuteFD, spare: stagedChuteFD}
	if staged < 0 {
		if c, err = openChute(s.ctx, s.shell); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, unix.Close(c.ours)) }()
		s.Call(unix.SYS_CLOSE_RANGE, stagedChuteFD, stagedChuteFD, 0) // it may have inherited one
	}
	closeOthers(s, table, kept)
	if c.theirs != theirs {
		s.Call(unix.SYS_DUP3, c.theirs, theirs, unix.O_CLOEXEC)
		s.Call(unix.SYS_CLOSE_RANGE, c.theirs, c.spare, 0)
	}
	p := parcel{script: s, from: c.ours, to: theirs}
	free := 0
	var gaps [][2]int
	there := make(map[image.Index]int) // a number that a file has
	for i, d := range table {
		if gap := d.FD - free; gap > 0 && gap <= len(table)-i {
			p.send()
			gaps = append(gaps, [2]int{free, d.FD - 1})
			for ; free < d.FD; free++ {
				s.Call(unix.SYS_DUP3, theirs, uintptr(free), 0)
			}
		}
		first, known := there[d.File]
		if kept[i] {
			first = d.FD
		} else if !known {
			p.add(own(d.File), d.CloExec)
			first, there[d.File] = free, d.FD
		}
		if first != d.FD {
			p.send()
			s.Call(unix.SYS_DUP3, uintptr(first), uintptr(d.FD), CloseOnExec(d.CloExec))
			if !known {
				s.Call(unix.SYS_CLOSE, uintptr(first))
			}
		}
		if d.FD == free {
			free++
		}
	}
	p.send()
	for _, g := range gaps {
		s.Call(unix.SYS_CLOSE_RANGE, uintptr(g[0]), uintptr(g[1]), 0)
	}
	s.Call(unix.SYS_CLOSE, theirs)
	return s.Err
}

// A parcel is a message with descriptors to a shell.
type parcel struct {
	script  *Script
	from    int     // the end of a unix socket
	to      uintptr // the shell's descriptor of the other one
	files   []int
	cloexec bool
}

// add puts one more in, after the others have been sent if they cannot go with it.
func (p *parcel) add(fd int, cloexec bool) {
	const most = 253 // SCM_MAX_FD (include/net/scm.h)
	if len(p.files) == most || cloexec != p.cloexec {
		p.send()
	}
	p.files, p.cloexec = append(p.files, fd), cloexec
}

// messageABI is struct user_msghdr (include/linux/socket.h), and vectorABI struct iovec.
type (
	messageABI struct {
		_                     structs.HostLayout
		name                  uint64
		nameBytes             uint32
		_                     uint32
		vector, vectors       uint64
		control, controlBytes uint64
		flags                 uint32
		_                     uint32
	}
	vectorABI struct {
		_           structs.HostLayout
		base, bytes uint64
	}
)

// send sends what is in it, if anything is, and has the shell receive that.
func (p *parcel) send() {
	if len(p.files) == 0 || p.script.Err != nil {
		return
	}
	rights := unix.UnixRights(p.files...)
	p.files = p.files[:0]
	err := unix.Sendmsg(p.from, []byte{0}, rights, nil, unix.MSG_DONTWAIT)
	if errors.Is(err, unix.EAGAIN) { // until the shell has received what was sent before
		p.script.Flush()
		err = unix.Sendmsg(p.from, []byte{0}, rights, nil, unix.MSG_DONTWAIT)
	}
	if err != nil {
		p.script.Fail(fmt.Errorf("sending descriptors: %w", err))
		return
	}
	p.script.Add(func(b *parasite.Batch) {
		v := vectorABI{base: uint64(b.Space(1)), bytes: 1}
		m := messageABI{vector: uint64(parasite.Struct(b, &v)), vectors: 1, control: uint64(b.Space(len(rights))), controlBytes: uint64(len(rights))}
		at := parasite.Struct(b, &m)
		flags := uintptr(0)
		if p.cloexec {
			flags = unix.MSG_CMSG_CLOEXEC
		}
		b.Call(unix.SYS_RECVMSG, p.to, at, flags)
		p.script.then(func() error {
			if parasite.Into(b, at, &m); m.flags&unix.MSG_CTRUNC != 0 {
				return errors.New("the skeleton process did not receive all descriptors")
			}
			return nil
		})
	})
}

// GrowTable gives a shell, which has no descriptors, room for those of a process and some more. To grow the table of several
// threads takes as long as the rest of a restore: the kernel waits for all processors (expand_fdtable, fs/file.c).
func GrowTable(ctx context.Context, shell *parasite.Process, p *image.Process) error {
	highest := 0
	for _, d := range p.Descriptors {
		highest = max(highest, d.FD)
	}
	limit := LimitABI{Soft: OwnHardLimit(unix.RLIMIT_NOFILE), Hard: OwnHardLimit(unix.RLIMIT_NOFILE)}
	b := shell.First().Batch(ctx)
	b.Call(unix.SYS_PRLIMIT64, 0, unix.RLIMIT_NOFILE, parasite.Struct(b, &limit), 0)
	b.Call(unix.SYS_DUP3, ^uintptr(0), min(uintptr(highest+highest/4+1), uintptr(limit.Hard-1)), 0) // fails when it has made room
	return b.Run(ctx)
}

// ReserveDescriptors grows the agent's descriptor table. Each doubling waits for an RCU grace period (expand_fdtable, fs/file.c).
func ReserveDescriptors(n int) {
	const othersInUse = 256
	lowest := min(uint64(n+othersInUse), OwnHardLimit(unix.RLIMIT_NOFILE)-1)
	if fd, err := unix.FcntlInt(uintptr(unix.Stderr), unix.F_DUPFD_CLOEXEC, int(lowest)); err == nil { // or the restore grows it
		unix.Close(fd)
	}
}

// RaiseDescriptorLimit lets the shell have n descriptors while it is built.
func (r *ProcessRestore) RaiseDescriptorLimit(n int) error {
	return raiseDescriptorLimit(r.Ctx, r.Shell, n)
}

func raiseDescriptorLimit(ctx context.Context, shell *parasite.Process, n int) error {
	limit := LimitABI{Soft: OwnHardLimit(unix.RLIMIT_NOFILE), Hard: OwnHardLimit(unix.RLIMIT_NOFILE)}
	if uint64(n) > limit.Hard {
		return fmt.Errorf("%d descriptors are needed, but the agent's hard limit is %d; raise its RLIMIT_NOFILE", n, limit.Hard)
	}
	if err := unix.Prlimit(shell.PID(), unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: limit.Soft, Max: limit.Hard}, nil); !errors.Is(err, unix.EPERM) {
		return err
	}
	b := shell.First().Batch(ctx) // the skeleton has other user IDs than the agent
	b.Call(unix.SYS_PRLIMIT64, 0, unix.RLIMIT_NOFILE, parasite.Struct(b, &limit), 0)
	return b.RunAll(ctx)
}
