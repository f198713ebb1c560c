package kstate

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A PendingReader reads from the kernel's memory what a program is still to hear of, and what nobody can ask for without taking it
// away. It may be used from any goroutine. One that is nil answers errors.ErrUnsupported.
type PendingReader struct {
	structs *kmem.Structs
	perCPU  []uint64
}

// NewPendingReader loads what it takes. The caller needs CAP_BPF and CAP_PERFMON.
func NewPendingReader() (*PendingReader, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	r := &PendingReader{}
	if r.perCPU, err = kmem.PerCPU(types); err != nil {
		return nil, err
	}
	r.structs, err = kmem.NewStructs(types, map[string][]string{
		"fsnotify_group":     {"notification_list.next", "fanotify_data.flags", "inotify_data.idr.idr_next"},
		"inotify_event_info": {"fse.list.next", "wd", "mask", "sync_cookie", "name_len", "name"},
		"mm_struct":          {"ioctx_table", "start_stack"},
		"kioctx_table":       {"nr", "table"},
		"kioctx":             {"user_id", "mmap_size", "max_reqs", "reqs.percpu_count_ptr", "reqs.data"},
		"file":               {"f_mode"},
		"eventfd_ctx":        {"flags"},
		"percpu_ref_data":    {"count"},
	})
	if err != nil {
		return nil, err
	}
	return r, nil
}

// Close unloads it.
func (r *PendingReader) Close() error {
	if r == nil {
		return nil
	}
	return r.structs.Close()
}

func (r *PendingReader) behind(fd int, name string) (kmem.Struct, error) {
	if r == nil {
		return kmem.Struct{}, errors.ErrUnsupported
	}
	at, err := r.structs.Private(fd)
	if err != nil {
		return kmem.Struct{}, err
	}
	return r.structs.Struct(name, at), nil
}

// Privileged reports that a group of fanotify is known to have been made with CAP_SYS_ADMIN: others are told less.
func (r *PendingReader) Privileged(fd int) bool {
	const unprivileged = 1 << 31 // FANOTIFY_UNPRIV (include/linux/fanotify.h)
	group, err := r.behind(fd, "fsnotify_group")
	return err == nil && group.Number("fanotify_data.flags")&unprivileged == 0 && group.Err() == nil
}

// IsSemaphore reports an eventfd from which a read takes one, and not all (EFD_SEMAPHORE; fs/eventfd.c).
func (r *PendingReader) IsSemaphore(fd int) (bool, error) {
	event, err := r.behind(fd, "eventfd_ctx")
	if err != nil {
		return false, err
	}
	flags := event.Number("flags")
	return flags&unix.EFD_SEMAPHORE != 0, event.Err()
}

// NextWatch is the number from which an inotify instance counts on; 0: it has had no watch, or it is not known.
func (r *PendingReader) NextWatch(fd int) int {
	group, err := r.behind(fd, "fsnotify_group")
	if err != nil {
		return 0
	}
	return max(int(int32(group.Number("inotify_data.idr.idr_next"))), 0)
}

// Events are the unread ones of an inotify instance, up to a number (fs/notify/inotify/inotify.h). It is an error if somebody reads
// them meanwhile: their memory is another's then.
func (r *PendingReader) Events(fd, most int) ([]image.InotifyEvent, error) {
	all, err := r.events(fd, most)
	if err != nil {
		return nil, err
	}
	if again, err := r.events(fd, len(all)); err != nil || !slices.Equal(all, again) {
		return nil, errors.Join(errors.New("another process is reading the events"), err)
	}
	return all, nil
}

func (r *PendingReader) events(fd, most int) ([]image.InotifyEvent, error) {
	group, err := r.behind(fd, "fsnotify_group")
	if err != nil {
		return nil, err
	}
	var all []image.InotifyEvent
	const longestName = 255
	for at := group.Number("notification_list.next"); at != group.Address("notification_list.next") && len(all) < most && group.Err() == nil; {
		e := group.Other("inotify_event_info", at)
		all = append(all, image.InotifyEvent{
			Watch: int(int32(e.Number("wd"))), Mask: uint32(e.Number("mask")) & image.InotifyBits, Cookie: uint32(e.Number("sync_cookie")),
			Name: string(e.Raw(e.Address("name"), int(min(e.Number("name_len"), longestName)))),
		})
		at = e.Number("fse.list.next")
	}
	return all, group.Err()
}

// Contexts are those of asynchronous I/O of a stopped process, without their events, and how many requests are under way in them
// (fs/aio.c, lib/percpu-refcount.c).
func (r *PendingReader) Contexts(p procfs.Process) (all []image.AIOContext, underWay int, err error) {
	stat, err := p.Stat()
	if err != nil {
		return nil, 0, err
	}
	file, err := os.Open(p.Path("auxv")) // which stands for the address space
	if err != nil {
		return nil, 0, err
	}
	defer file.Close()
	mm, err := r.behind(int(file.Fd()), "mm_struct")
	switch {
	case err != nil:
		return nil, 0, err
	case mm.Number("start_stack") != stat.StartStack:
		return nil, 0, fmt.Errorf("cannot find the address space in kernel memory: %w", errors.ErrUnsupported)
	case !mm.IsSet("ioctx_table"):
		return nil, 0, mm.Err()
	}
	table := mm.Follow("ioctx_table", "kioctx_table")
	for i := range table.Number("nr") {
		at := table.Word(table.Address("table") + 8*i)
		if at == 0 {
			continue
		}
		c := table.Other("kioctx", at)
		start := c.Number("user_id")
		all = append(all, image.AIOContext{Ring: image.AddressRange{Start: start, End: start + c.Number("mmap_size")}, Requests: int(c.Number("max_reqs"))})
		const idle, flags = 1<<63 + 2, 3 // PERCPU_COUNT_BIAS and the references of ioctx_alloc; bits of the pointer
		references := c.Follow("reqs.data", "percpu_ref_data").Number("count")
		for _, offset := range r.perCPU {
			references += c.Word(c.Number("reqs.percpu_count_ptr")&^flags + offset)
		}
		underWay += int(references - idle)
	}
	return all, underWay, mm.Err()
}
