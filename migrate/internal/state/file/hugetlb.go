package file

import (
	"fmt"
	"math/bits"
	"os"
	"runtime/debug"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Memory of hugetlbfs (Documentation/admin-guide/mm/hugetlbpage.rst) crosses in small pages as any other, into huge ones of the same
// size: anonymous memory, private or shared, memfds and System V segments. Files in a mount of it move if they were removed, as
// memfds.

// HugeAnonymous is how /proc names what MAP_HUGETLB makes.
const HugeAnonymous = "/anon_hugepage"

// HugePageOf is the size of the pages of a file in bytes, if they are huge.
func HugePageOf(path string) (uint64, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(path, &fs); err != nil || fs.Type != unix.HUGETLBFS_MAGIC {
		return 0, err
	}
	return uint64(fs.Bsize), nil
}

// HugeFlags ask mmap(2), memfd_create(2) or shmget(2), by its flag for that, for pages of a size; 0: small ones.
func HugeFlags(flag int, page uint64) int {
	if page == 0 {
		return 0
	}
	return flag | bits.TrailingZeros64(page)<<unix.MAP_HUGE_SHIFT
}

// CheckHugePages compares what the tree has reserved with what this host's pools have.
func CheckHugePages(c *kind.Check) {
	needed := make(map[uint64]uint64) // pages, by their size
	for _, o := range c.Image.Objects {
		if o.HugePage != 0 {
			needed[o.HugePage] += o.Bytes / o.HugePage
		}
	}
	inherited := make(map[image.AddressRange]bool)
	for i := range c.Image.Processes {
		for _, m := range c.Image.Processes[i].Memory.Mappings {
			if m.HugePage != 0 && !m.Shared && m.Flags&image.FlagNoReserve == 0 && !inherited[m.AddressRange] {
				needed[m.HugePage] += m.Bytes() / m.HugePage
				inherited[m.AddressRange] = true
			}
		}
	}
	for page, pages := range needed {
		pool := fmt.Sprintf("/sys/kernel/mm/hugepages/hugepages-%dkB/", page>>10)
		count := func(name string) int64 {
			text, _ := os.ReadFile(pool + name + "_hugepages") // or there are none
			n, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
			return n
		}
		if left := count("free") - count("resv") + max(count("nr_overcommit")-count("surplus"), 0); int64(pages) > left {
			c.Block(migrate.CodeMemory, "raise "+pool+"nr_hugepages on the destination", "the process needs %d huge pages of %d KiB (hugetlbfs), but the destination has %d available", pages, page>>10, left)
		}
	}
}

// WriteHuge writes to an object with huge pages of a size, which takes no write(2).
func WriteHuge(file *os.File, page uint64, content []byte, at uint64) (err error) {
	start, end := at&^(page-1), (at+uint64(len(content))+page-1)&^(page-1)
	window, err := unix.Mmap(int(file.Fd()), int64(start), int(end-start), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("mapping huge pages: %w", err)
	}
	defer func() { _ = unix.Munmap(window) }()                             // which cannot fail
	if err := unix.Madvise(window, unix.MADV_POPULATE_WRITE); err != nil { // instead of SIGBUS
		return fmt.Errorf("allocating huge pages: %w", err)
	}
	// Its user can give them back meanwhile.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if fault := recover(); fault != nil {
			err = fmt.Errorf("writing to huge pages: %v", fault)
		}
	}()
	copy(window[at-start:], content)
	return nil
}
