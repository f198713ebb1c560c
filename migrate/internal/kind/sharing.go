package kind

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// sharing tells who outside the tree holds what the tree holds.
type sharing struct {
	FDs  map[string][]Holder // by what /proc/PID/fd/FD says
	same map[Holder]Holder   // of the tree's descriptors without a file of their own (anon_inode), who has them too
	held map[string]int      // a process that maps a file as shared memory or has a descriptor of it, by fileKey

	// What tells that the tree has not made a thing.
	Began  int64 // seconds
	Users  []uint32
	Joined func(pid int) bool // as of NoteHolders

	manager int // as in TreeDump
}

func NewSharing() *sharing {
	return &sharing{FDs: make(map[string][]Holder), same: make(map[Holder]Holder), held: make(map[string]int)}
}

// A Holder is one descriptor of a process, most often outside the tree.
type Holder struct{ PID, FD int }

// ScanHolders looks at the descriptors and mappings of all processes of the host
// but those of the tree, which takes its time: it is to be called before the tree
// is stopped, and after it was put where everything that it starts from then on
// is seen: joined tells of these. Memory that others map too is reported, as is who is traced from the tree, and descriptors by the dump.
// It calls compare for each pair of a member and another process.
func (d *TreeDump) ScanHolders(tree []int, joined func(pid int) bool, compare func(member, other int)) error {
	s := NewSharing()
	s.manager = d.Manager
	err := d.EachOutsider(tree, joined, func(p procfs.Process, ours bool) {
		if !ours {
			s.Look(p)
		}
		d.checkTraced(tree, p)
		for _, member := range tree {
			compare(member, p.PID)
		}
	})
	if err != nil {
		return err
	}
	d.Sharing = s
	s.Began, s.Joined = Beginning(tree[0]), joined
	for _, pid := range tree {
		if status, err := (procfs.Process{PID: pid}).Status(); err == nil { // or it has ended
			s.Users = append(s.Users, status.UIDs[:]...)
		}
		s.compare(procfs.Process{PID: pid})
		if err := d.checkObjects(procfs.Process{PID: pid}); err != nil && !IsGone(err) {
			return err
		}
	}
	return nil
}

// EachOutsider calls f for the processes of the host that are not the tree's. What those that are ours hold is not for long, or relayed.
func (d *TreeDump) EachOutsider(tree []int, joined func(pid int) bool, f func(p procfs.Process, ours bool)) error {
	pids, err := procfs.All()
	for _, pid := range pids {
		if !slices.Contains(tree, pid) && !joined(pid) && !isEnding(pid) {
			f(procfs.Process{PID: pid}, pid == os.Getpid() || d.Streams.Relays != nil && d.Streams.Relays.Holds(pid))
		}
	}
	return err
}

// isEnding reports a process that holds nothing for long. One of the tree's cannot join a control group any more, and has its
// descriptors until it has let go of all its memory (do_exit, kernel/exit.c).
func isEnding(pid int) bool {
	stat, err := procfs.Process{PID: pid}.Stat()
	return err == nil && stat.Exiting() && !procfs.Process{PID: pid}.Leaderless()
}

func (s *sharing) Look(p procfs.Process) {
	links, err := p.FDLinks()
	if err != nil {
		return
	}
	for _, l := range links {
		h, link := Holder{p.PID, l.FD}, l.Target
		s.FDs[link] = append(s.FDs[link], h)
		if !strings.HasSuffix(link, " (deleted)") || p.PID == s.manager {
			continue // to look at a file may take as long as its file system likes
		}
		if st, err := h.stat(); err == nil {
			s.held[fileKey(link, unix.Major(st.Dev), unix.Minor(st.Dev), st.Ino)] = p.PID
		}
	}
	vmas, err := p.Maps()
	if err != nil {
		return
	}
	for i := range vmas {
		if v := &vmas[i]; v.Shared && HasInode(v) {
			s.held[fileKey(v.Name, v.Major, v.Minor, v.Inode)] = p.PID
		}
	}
}

// compare finds out who has a process's descriptors that all look alike, as those of
// eventfd(2) do: there may be thousands on a host, too many for a process that stands
// still.
func (s *sharing) compare(p procfs.Process) {
	links, _ := p.FDLinks() // who has exited has none
	for _, l := range links {
		if !strings.HasPrefix(l.Target, "anon_inode:") {
			continue
		}
		for _, h := range s.FDs[l.Target] {
			if same, err := s.SameDescription(&OpenFile{PID: p.PID, FD: l.FD}, h); err == nil && same {
				s.same[Holder{p.PID, l.FD}] = h
				break
			}
		}
	}
}

// Holds reports a file that somebody outside of the tree has open by that path, or shares by a mapping.
func (s *sharing) Holds(path string, device, inode uint64) bool {
	if s == nil {
		return false
	}
	_, held := s.held[fileKey(path, unix.Major(device), unix.Minor(device), inode)]
	return held || len(s.FDs[path]) > 0
}

// fileKey identifies a file on this host, as a FileID does.
func fileKey(name string, major, minor uint32, inode uint64) string {
	return fmt.Sprintf("%x:%x:%d:%t", major, minor, inode, IsSegment(name))
}

// checkTraced reports a process outside the tree whose debugger is in it. A debugger has all threads, or at least the first.
func (d *TreeDump) checkTraced(tree []int, p procfs.Process) {
	traced, err := p.Status()
	if err != nil || traced.TracerPID == 0 {
		return
	}
	// That is the thread which traces.
	if tracer, err := (procfs.Process{PID: traced.TracerPID}).Status(); err == nil && slices.Contains(tree, tracer.TGID) {
		d.Block(migrate.CodeTraced, "detach the debugger", "process %d is tracing process %d", tracer.TGID, p.PID)
	}
}

// Check reports what of a description is in other hands. Files and devices
// are shared with everybody by their path; what matters there is a common
// position.
func (s *sharing) Check(findings *Findings, o *OpenFile, f *image.File) {
	if s == nil {
		return
	}
	switch f.Kind {
	case image.FileDevice, image.FilePath, image.FileDirectory, image.FileNamespace, image.FileHungUp:
		return
	}
	if f.Kind == image.FilePipe && f.Path == "" || f.Kind == image.FileTerminal && !f.Master {
		return // it is settled when all that the tree has is known
	}
	s.CheckHolders(findings, o, f)
}

func (s *sharing) CheckHolders(findings *Findings, o *OpenFile, f *image.File) {
	if s == nil {
		return
	}
	candidates := s.FDs[o.Link]
	if strings.HasPrefix(o.Link, "anon_inode:") && o.In == nil {
		candidates = nil
		if h, ok := s.same[Holder{o.PID, o.FD}]; ok {
			candidates = []Holder{h}
		}
	}
	for _, h := range candidates {
		same, err := s.SameDescription(o, h)
		if err != nil || same && h.PID == s.manager {
			continue // it is gone, or the destination's manager gets the description too
		}
		if f.Identity != nil && f.Identity.Written && h.Holds(&o.Stat) {
			f.Identity.Holder = h.PID
		}
		other := fmt.Sprintf("%v (%s) is also held by process %d as descriptor %d", o, o.Link, h.PID, h.FD)
		switch {
		case !same && (f.Kind == image.FileRegular || f.Kind == image.FileKernel || f.Kind == image.FileGroup):
			continue // another description of the same file
		case !same && (f.Kind == image.FileQueue || f.Kind == image.FileTun):
			continue // others are counted later
		case !same && f.Kind == image.FileTerminal:
			continue // who has the other end is looked at later
		case (f.Kind == image.FileRegular || f.Kind == image.FileLog) && f.Flags&(unix.O_APPEND|unix.O_ACCMODE) == unix.O_APPEND|unix.O_WRONLY:
			findings.Warn(migrate.CodeOutsideEnd, "", "%s; both will continue to append", other)
		case strings.HasPrefix(o.Link, "anon_inode:") && !same:
			continue
		case (f.Kind == image.FileObject || f.Kind == image.FilePipe && f.Path != "") && !h.Holds(&o.Stat):
			continue // another one of the same name
		default:
			findings.Block(migrate.CodeOutsideEnd, "close it in the other process, or start the program without inheriting it", "%s", other)
		}
		return // one is enough
	}
	if f.Kind != image.FileObject {
		return
	}
	if pid, ok := s.held[fileKey(o.Link, unix.Major(o.Stat.Dev), unix.Minor(o.Stat.Dev), o.Stat.Ino)]; ok {
		findings.Block(migrate.CodeOutsideEnd, HintOther(pid, "stop the other process, or migrate a tree that contains both"), "%v (%s) refers to memory shared with process %d, which is outside the tree", o, o.Link, pid)
	}
}

// stat tells what a holder's descriptor is of.
func (h Holder) stat() (st unix.Stat_t, err error) {
	err = unix.Stat(procfs.Process{PID: h.PID}.Path(fmt.Sprintf("fd/%d", h.FD)), &st)
	return st, err
}

// Holds reports whether a holder's descriptor is of a file.
func (h Holder) Holds(file *unix.Stat_t) bool {
	st, err := h.stat()
	return err == nil && IDOf(&st) == IDOf(file)
}

// SameDescription reports whether a holder's descriptor is a duplicate of one
// of the tree's.
func (s *sharing) SameDescription(o *OpenFile, h Holder) (bool, error) {
	order, err := CompareFiles(o.PID, h.PID, o.FD, h.FD)
	if err != nil && !errors.Is(err, unix.ESRCH) && !errors.Is(err, unix.EBADF) {
		return false, err
	}
	return err == nil && order == 0, err
}

// checkObjects reports objects that a process outside the tree maps.
func (d *TreeDump) checkObjects(p procfs.Process) error {
	vmas, err := p.Maps()
	if err != nil {
		return err
	}
	reported := make(map[string]bool)
	for i := range vmas {
		v := &vmas[i]
		if !v.Shared || !HasInode(v) || !strings.HasSuffix(v.Name, " (deleted)") {
			continue
		}
		key := fileKey(v.Name, v.Major, v.Minor, v.Inode)
		if pid, ok := d.Sharing.held[key]; ok && !reported[key] {
			reported[key] = true
			d.Block(migrate.CodeOutsideEnd, HintOther(pid, "stop the other process, or migrate a tree that contains both"), "memory %s at %#x of process %d is shared with process %d, which is outside the tree", v.Name, v.Start, p.PID, pid)
		}
	}
	return nil
}

const WithoutSharing = "start the program without the clone(2) flags that share this state"

// WhoHolds names a process that has had a file open when they were looked at.
func (s *sharing) WhoHolds(file *unix.Stat_t) string {
	if s != nil {
		for _, all := range s.FDs {
			for _, h := range all {
				if h.Holds(file) {
					return fmt.Sprintf("process %d as descriptor %d", h.PID, h.FD)
				}
			}
		}
	}
	return "another process"
}

// Beginning is when a process began, in seconds, or just before. What is not known is long ago.
func Beginning(pid int) int64 {
	stat, err := procfs.Process{PID: pid}.Stat()
	var sinceBoot unix.Timespec
	if err := errors.Join(err, unix.ClockGettime(unix.CLOCK_BOOTTIME, &sinceBoot)); err != nil {
		return 0
	}
	const ticks = 100 // a second (USER_HZ)
	return time.Now().Unix() - sinceBoot.Sec + int64(stat.StartTime/ticks) - 1
}
