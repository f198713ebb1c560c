package target_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// The freeze does not compare shared memory without a reason, so each way to change it has to give one.
func TestSharedMemoryChangesLate(t *testing.T) {
	common := []string{"store", "dontneed", "remove", "mremap", "child", "outsider writes", "outsider maps", "process_vm_writev"}
	for object, ways := range map[string][]string{
		"anonymous": common,
		"memfd":     append(testenv.Size(nil, common), "map again", "pwrite"),
		"segment":   append(testenv.Size(nil, common), "map again"),
	} {
		for _, way := range ways {
			t.Run(object+"/"+way, func(t *testing.T) {
				s := startStepper(t, "shared.py", object, way)
				s.moveChanging(migrate.Options{}.WithDefaults(), func(*destination) {
					if err := changeFromOutside(s.pid, read(t, filepath.Join(s.dir, "address")), way); err != nil {
						t.Error(err)
					}
				})
			})
		}
	}
}

// The final scan leaves out the holes of shared memory, but not those that a store has filled.
func TestSparseSharedMemory(t *testing.T) {
	startStepper(t, "sparse.py").moveChanging(migrate.Options{}.WithDefaults(), func(*destination) {})
}

// changeFromOutside does nothing for a way that the program takes itself.
func changeFromOutside(pid int, address, way string) error {
	var start, end, at int
	if _, err := fmt.Sscan(address, &start, &end, &at); err != nil {
		return err
	}
	text := []byte("late")
	if way == "process_vm_writev" {
		local := unix.Iovec{Base: &text[0]}
		local.SetLen(len(text))
		_, err := unix.ProcessVMWritev(pid, []unix.Iovec{local}, []unix.RemoteIovec{{Base: uintptr(start + at), Len: len(text)}}, 0)
		return err
	}
	if way != "outsider writes" && way != "outsider maps" {
		return nil
	}
	f, err := os.OpenFile(fmt.Sprintf("/proc/%d/map_files/%x-%x", pid, start, end), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if way == "outsider writes" {
		_, err = f.WriteAt(text, int64(at))
		return errors.Join(err, f.Close())
	}
	memory, err := unix.Mmap(int(f.Fd()), 0, end-start, unix.PROT_WRITE, unix.MAP_SHARED)
	if err == nil {
		copy(memory[at:], text)
		err = unix.Munmap(memory)
	}
	return errors.Join(err, f.Close())
}
