package task

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// A process can have in common with its parent what threads have (clone(2)). That is had from birth on alone: so its shell is cloned
// with the same flags, and what they stand for is restored once, for the parent (Process.PartOf). Who has the memory of his
// parent has neither a space nor mappings in the image.

// shareable is all of that.
var shareable = []struct {
	flag image.Shares
	kcmp int
	name string
}{
	{image.SharesMemory, kind.KcmpVM, "its memory"},
	{image.SharesFiles, kind.KcmpFiles, "its descriptors"},
	{image.SharesDirectories, kind.KcmpFS, "its working directory"},
	{image.SharesHandlers, kind.KcmpSighand, "its signal handlers"},
}

// Shares is what a process has in common with another one.
func Shares(pid, other int) (all image.Shares) {
	first, second := kind.Living(pid), kind.Living(other)
	for _, s := range shareable {
		if order, err := kind.Kcmp(first, second, s.kcmp, 0, 0); err == nil && order == 0 {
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

// SharesWithParent is that of one of the processes that are looked at, if its parent is among them.
func SharesWithParent(d *kind.TreeDump, pid, parent int) image.Shares {
	if !slices.Contains(d.PIDs, parent) {
		return 0
	}
	return Shares(pid, parent)
}

// CheckShared reports what a process of the tree has in common with one outside.
func CheckShared(d *kind.TreeDump, pid, other int) {
	shares := Shares(pid, other)
	for _, s := range shareable {
		if shares&s.flag != 0 {
			d.Block(migrate.CodeSharedKernel, "migrate a tree that contains both processes, or "+kind.WithoutSharing, "process %d shares %s with process %d", pid, s.name, other)
		}
	}
}

// checkInherited reports processes of the image that have something in common, but not by way of their parents.
func checkInherited(d *kind.TreeDump) {
	if shareNothing(d.Members) {
		return
	}
	threads := make(map[int]int) // by which each is compared
	for i := range d.Image.Processes {
		p := &d.Image.Processes[i]
		threads[p.PID] = p.Threads[0].TID
	}
	for _, s := range shareable {
		var owners []int // in the kernel's order
		for i := range d.Image.Processes {
			p := &d.Image.Processes[i]
			if p.Shares&s.flag != 0 {
				continue
			}
			at, same := slices.BinarySearchFunc(owners, p.PID, func(owner, pid int) int {
				order, err := kind.Kcmp(threads[owner], threads[pid], s.kcmp, 0, 0)
				if err != nil {
					return 1 // it was killed, which others find out
				}
				return [...]int{0, -1, 1}[order]
			})
			if same {
				d.Block(migrate.CodeSharedKernel, kind.WithoutSharing, "process %d shares %s with process %d but not with its parent", p.PID, s.name, owners[at])
			}
			owners = slices.Insert(owners, at, p.PID)
		}
	}
}

// shareNothing reports whether the snapshots show that every process has its own tables.
func shareNothing(all []kind.Held) bool {
	addresses := make(map[uint64]bool, len(shareable)*len(all))
	for _, h := range all {
		if h.Seen == nil {
			return false
		}
		for _, address := range h.Seen.Tables {
			addresses[address] = true
		}
	}
	return len(addresses) == len(shareable)*len(all)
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
		return err != nil && inDoubt || nr == sysVfork || nr == unix.SYS_CLONE || nr == unix.SYS_CLONE3
	})
}
