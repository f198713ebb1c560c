package systemd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/wait"
)

// A store lists the descriptors that systemd keeps for a service's next start (FDSTORE=1 in sd_notify(3)).
//
// The engine migrates those that the service also has open, and the agent passes the restored ones to the
// destination's systemd. Of the others, only memory files migrate, by content.
type store struct{ Entries []storeEntry }

type storeEntry struct {
	Name string
	Poll bool
	Link string // as in /proc/PID/fd
	ID   [2]uint64
}

// A storedFD is an entry at the freeze. It is either a descriptor of a process, or a memory file.
type storedFD struct {
	storeEntry
	PID, FD int

	Content []byte `json:",omitempty"`
	Offset  int64  `json:",omitempty"`
	Seals   int    `json:",omitempty"`
	Flags   int    `json:",omitempty"`
}

const maxStoredBytes = 4 << 20

func (d *description) findStore(ctx context.Context) error {
	if d.unit["FileDescriptorStoreMax"] == "0" {
		return nil
	}
	d.spec.Store = new(store)
	if d.unit["NFileDescriptorStore"] == "0" {
		return nil
	}
	if err := d.spec.Store.read(ctx, d.Name); err != nil {
		return fmt.Errorf("listing the stored descriptors of %s: %w", d.Name, err)
	}
	_, err := d.spec.Store.capture(ctx, d.Name, d.procs)
	return err
}

// read lists the entries. No interface tells their names before systemd 254, or their polling flags at all, but the
// state that systemd saves during a reload does. It has the descriptor numbers that are valid after the reload.
func (s *store) read(ctx context.Context, unit string) error {
	reloading.Lock()
	defer reloading.Unlock()
	state, err := reloadState(ctx)
	if err != nil {
		return err
	}
	for _, e := range parseStore(state, unit) {
		var st unix.Stat_t
		path := manager.Path(fmt.Sprint("fd/", e.FD))
		link, err := os.Readlink(path)
		if err := errors.Join(err, unix.Stat(path, &st)); err != nil {
			return err
		}
		s.Entries = append(s.Entries, storeEntry{e.Name, e.Poll, link, [2]uint64{st.Dev, st.Ino}})
	}
	return nil
}

var storeLine = regexp.MustCompile(`(?m)^fd-store-fd=(\d+) "?(.*?)"? (\S+)$`)

// parseStore returns the names, flags and systemd's descriptors of a unit's entries.
func parseStore(state, unit string) (entries []storedFD) {
	_, section, _ := strings.Cut(state, "\n\n"+unit+"\n")
	section, _, _ = strings.Cut(section, "\n\n")
	for _, m := range storeLine.FindAllStringSubmatch(section, -1) {
		fd, _ := strconv.Atoi(m[1])
		name := strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\'`, `'`).Replace(m[2])
		entries = append(entries, storedFD{storeEntry: storeEntry{Name: name, Poll: m[3] != "0" && m[3] != "no"}, FD: fd})
	}
	return entries
}

// reloadState has systemd reload, and opens its memory file while that exists.
func reloadState(ctx context.Context) (string, error) {
	for range 10 {
		done := make(chan error, 1)
		go func() {
			_, err := Systemctl(ctx, "daemon-reload")
			done <- err
		}()
		var file *os.File
		for file == nil && len(done) == 0 && wait.Sleep(ctx, 500*time.Microsecond) {
			links, _ := manager.FDLinks() // they are changing
			if at := slices.IndexFunc(links, func(l procfs.FDLink) bool { return strings.HasPrefix(l.Target, "/memfd:systemd-state") }); at >= 0 {
				file, _ = os.OpenFile(links[at].Path, os.O_RDONLY|unix.O_NONBLOCK, 0)
			}
		}
		switch err := <-done; {
		case file != nil:
			state, readErr := io.ReadAll(file)
			return string(state), errors.Join(err, readErr, file.Close())
		case err != nil:
			return "", err
		}
	}
	return "", errors.New("systemd's state could not be read during a reload")
}

// capture finds each entry among systemd's descriptors. It fails if the store has changed since it was read. s may be nil.
func (s *store) capture(ctx context.Context, unit string, procs *processes) (all []storedFD, err error) {
	if s == nil {
		return nil, nil
	}
	reloading.Lock()
	defer reloading.Unlock()
	changed := sandbox.Refusef("try again", "the descriptors that systemd stores for %s have changed during the migration", unit)
	if count, err := Systemctl(ctx, "show", "--property=NFileDescriptorStore", "--value", "--", unit); err != nil || count != strconv.Itoa(len(s.Entries)) {
		return nil, cmp.Or(err, changed)
	}
	links, err := manager.FDLinks()
	if err != nil {
		return nil, err
	}
	size := 0
	for _, e := range s.Entries {
		if strings.HasPrefix(e.Link, "anon_inode:") || strings.HasPrefix(e.Link, "pipe:") {
			return nil, sandbox.Refusef(hintRestart, "systemd stores %s for %s as %q, and only stored sockets and files can migrate", e.Link, unit, e.Name)
		}
		at := slices.IndexFunc(links, func(l procfs.FDLink) bool {
			var st unix.Stat_t
			return l.Target == e.Link && unix.Stat(l.Path, &st) == nil && e.ID == [2]uint64{st.Dev, st.Ino}
		})
		if at < 0 {
			return nil, changed
		}
		stored := storedFD{storeEntry: e}
		if err := stored.locate(unit, links[at].FD, procs); err != nil {
			return nil, err
		}
		if size += len(stored.Content); size > maxStoredBytes {
			return nil, sandbox.Refusef("have the service keep them open, or "+hintRestart, "systemd stores more than %d MiB of memory files for %s that the service has closed", maxStoredBytes>>20, unit)
		}
		all, links = append(all, stored), slices.Delete(links, at, at+1)
	}
	return all, nil
}

// locate finds a descriptor of the service for systemd's, or else reads the memory file.
func (s *storedFD) locate(unit string, managers int, procs *processes) error {
	used := false
	for _, pid := range procs.pids {
		p := procfs.Process{PID: pid}
		links, err1 := p.FDLinks()
		mappings, err2 := p.Maps()
		if err := errors.Join(procfs.UnlessGone(err1), procfs.UnlessGone(err2)); err != nil {
			return err
		}
		for _, l := range slices.DeleteFunc(links, func(l procfs.FDLink) bool { return l.Target != s.Link }) {
			const kcmpFile = 0 // KCMP_FILE, include/uapi/linux/kcmp.h
			if order, _, errno := unix.Syscall6(unix.SYS_KCMP, uintptr(manager.PID), uintptr(pid), kcmpFile, uintptr(managers), uintptr(l.FD), 0); errno == 0 && order == 0 {
				s.PID, s.FD = pid, l.FD
				return nil
			}
			var st unix.Stat_t
			used = used || unix.Stat(l.Path, &st) == nil && st.Ino == s.ID[1]
		}
		used = used || slices.ContainsFunc(mappings, func(m procfs.VMA) bool { return m.Name == s.Link && m.Inode == s.ID[1] })
	}
	if used || !strings.HasPrefix(s.Link, "/memfd:") {
		return sandbox.Refusef("have the service keep the descriptor open, or "+hintRestart, "systemd stores %s for %s as %q, and the service has closed that descriptor", s.Link, unit, s.Name)
	}
	fd, err := manager.Duplicate(managers)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), s.Link)
	defer file.Close()
	var errs [4]error
	s.Content, errs[0] = io.ReadAll(io.NewSectionReader(file, 0, maxStoredBytes+1))
	s.Offset, errs[1] = file.Seek(0, io.SeekCurrent)
	s.Seals, errs[2] = unix.FcntlInt(uintptr(fd), unix.F_GET_SEALS, 0)
	s.Flags, errs[3] = unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	return errors.Join(errs[:]...)
}

// open returns the destination's descriptor for an entry. An os.File would change the flags that a socket shares with the service.
func (s *storedFD) open() (int, error) {
	if s.PID != 0 {
		return procfs.Process{PID: s.PID}.Duplicate(s.FD)
	}
	name, _ := procfs.CutDeleted(strings.TrimPrefix(s.Link, "/memfd:"))
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return -1, os.NewSyscallError("memfd_create", err)
	}
	var errs [4]error
	errs[0] = os.WriteFile(fmt.Sprint("/proc/self/fd/", fd), s.Content, 0)
	_, errs[1] = unix.Seek(fd, s.Offset, io.SeekStart)
	_, errs[2] = unix.FcntlInt(uintptr(fd), unix.F_SETFL, s.Flags)
	_, errs[3] = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, s.Seals)
	if err := errors.Join(errs[:]...); err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// installStore fills the store of the service with that main process. It first removes what an earlier attempt has added.
func installStore(main int, all []storedFD) (err error) {
	for _, s := range all {
		err = errors.Join(err, notify(main, "FDSTOREREMOVE=1\nFDNAME="+s.Name))
	}
	for _, s := range slices.Backward(all) { // systemd prepends
		message := "FDSTORE=1\nFDNAME=" + s.Name
		if !s.Poll {
			message += "\nFDPOLL=0"
		}
		fd, openErr := s.open()
		if openErr == nil {
			openErr = errors.Join(notify(main, message, fd), unix.Close(fd))
		}
		err = errors.Join(err, openErr)
	}
	return err
}
