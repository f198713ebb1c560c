package resource

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A process can have in common with its parent what threads have (clone(2)). That is had from birth on alone: so its shell is cloned
// with the same flags, and what they stand for is restored once, for the parent (processKind.partOf). Who has the memory of his
// parent has neither a space nor mappings in the image.

// shareable is all of that.
var shareable = []struct {
	flag image.Shares
	kcmp int
	name string
}{
	{image.SharesMemory, kcmpVM, "its memory"},
	{image.SharesFiles, kcmpFiles, "its descriptors"},
	{image.SharesDirectories, kcmpFS, "its working directory"},
	{image.SharesHandlers, kcmpSighand, "its signal handlers"},
}

const withoutSharing = "start the program without the clone(2) flags that share this state"

// Shares is what a process has in common with another one.
func Shares(pid, other int) (all image.Shares) {
	first, second := living(pid), living(other)
	for _, s := range shareable {
		if order, err := kcmp(first, second, s.kcmp, 0, 0); err == nil && order == 0 {
			all |= s.flag
		}
	}
	if all == 0 {
		return 0
	}
	// One that ends has nothing by then, and has that in common with kernel threads.
	if stat, err := (procfs.Process{PID: pid}).Stat(); err != nil || stat.Exiting() {
		return 0
	}
	return all
}

// sharesWithParent is that of one of the processes that are looked at, if its parent is among them.
func (d *TreeDump) sharesWithParent(pid, parent int) image.Shares {
	if !slices.Contains(d.looksAt, parent) {
		return 0
	}
	return Shares(pid, parent)
}

// checkShared reports what a process of the tree has in common with one outside.
func (d *TreeDump) checkShared(pid, other int) {
	shares := Shares(pid, other)
	for _, s := range shareable {
		if shares&s.flag != 0 {
			d.Block(migrate.CodeSharedKernel, "migrate a tree that contains both processes, or "+withoutSharing, "process %d shares %s with process %d", pid, s.name, other)
		}
	}
}

// checkInherited reports processes of the image that have something in common, but not by way of their parents.
func (d *TreeDump) checkInherited() {
	threads := make(map[int]int) // by which each is compared
	for i := range d.image.Processes {
		p := &d.image.Processes[i]
		threads[p.PID] = p.Threads[0].TID
	}
	for _, s := range shareable {
		var owners []int // in the kernel's order
		for i := range d.image.Processes {
			p := &d.image.Processes[i]
			if p.Shares&s.flag != 0 {
				continue
			}
			at, same := slices.BinarySearchFunc(owners, p.PID, func(owner, pid int) int {
				order, err := kcmp(threads[owner], threads[pid], s.kcmp, 0, 0)
				if err != nil {
					return 1 // it was killed, which others find out
				}
				return [...]int{0, -1, 1}[order]
			})
			if same {
				d.Block(migrate.CodeSharedKernel, withoutSharing, "process %d shares %s with process %d but not with its parent", p.PID, s.name, owners[at])
			}
			owners = slices.Insert(owners, at, p.PID)
		}
	}
}

// Executing reports whether a process has the memory of its parent only until it executes a program, for which that waits in a way
// that ptrace cannot interrupt (vfork(2)). Of a thread that runs the kernel does not tell: then the answer is inDoubt.
func Executing(pid int, inDoubt bool) (parent int, is bool) {
	stat, err := procfs.Process{PID: pid}.Stat()
	if err != nil || Shares(pid, stat.PPID)&image.SharesMemory == 0 {
		return 0, false
	}
	p := procfs.Process{PID: stat.PPID}
	tids, _ := p.Threads() // who has ended waits for nobody
	return stat.PPID, slices.ContainsFunc(tids, func(tid int) bool {
		call, _ := p.Read(fmt.Sprintf("task/%d/syscall", tid))
		word, _, _ := strings.Cut(string(call), " ")
		nr, err := strconv.Atoi(word)
		return err != nil && inDoubt || nr == unix.SYS_VFORK || nr == unix.SYS_CLONE || nr == unix.SYS_CLONE3
	})
}
