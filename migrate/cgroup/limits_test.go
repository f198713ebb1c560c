package cgroup

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

func TestRead(t *testing.T) {
	mount := t.TempDir()
	for name, content := range map[string]string{
		"two/memory.max": "1", "two/system/pids.max": "4915\n", "two/system/memory.max": "max\n", "two/system/cpu.weight": "20\n", "two/system/b/memory.max": "7\n",
		"two/system/a/cpu.max": "25000 50000\n", "two/system/a/pids.max": "5000\n", "two/system/a/cpu.weight": "300\n", "two/system/a/memory.swap.max": "0\n",
		"two/system/a/io.max":     "8:0 rbps=1 wbps=max\n8:16 rbps=max wbps=2\n",
		"two/system/a/memory.low": "4096\n", "two/system/a/memory.min": "0\n", "two/system/a/io.weight": "default 100\n", "two/system/a/hugetlb.2MB.max": "max\n",
		"o ne/cpuset.cpus": "0-3\n", "o ne/a/cpuset.cpus": "0-3\n", "o ne/a/b/cpuset.cpus": "2\n", "o ne/a/memory.soft_limit_in_bytes": "9223372036854771712\n",
		"o ne/a/memory.limit_in_bytes": "9223372036854771712\n", "o ne/a/cpu.cfs_quota_us": "-1\n", "o ne/a/cpu.shares": "512\n",
		"o ne/a/b/memory.limit_in_bytes": "4096\n", "o ne/a/b/cpu.cfs_quota_us": "400000\n", "o ne/a/b/cpu.cfs_period_us": "200000\n", "o ne/a/b/cpu.shares": "1024\n",
	} {
		path := filepath.Join(mount, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	mounts := fmt.Sprintf("1 0 0:1 / %[1]s/two rw - cgroup2 none rw\n2 0 0:2 / %[1]s/o\\040ne rw - cgroup none rw,cpu,memory\n", mount)
	table, err := procfs.ParseMounts([]byte(mounts))
	if err != nil {
		t.Fatal(err)
	}
	for groups, want := range map[string]string{
		"0::/system/a/ours\n":                  "cpu.max 50000, cpu.weight 300, memory.swap.max 0, pids.max 4915 [io.max 8:0 rbps=1 wbps=max; 8:16 rbps=max wbps=2 memory.low 4096]",
		"2:pids:/a\n1:cpu,memory:/a/b\n0::/\n": "cpu.max 200000, cpu.weight 50, memory.max 4096 [cpuset.cpus 2]",
	} {
		if got := fmt.Sprint(Read(parse(groups, table))); got != want {
			t.Errorf("%q: %s, want %s", groups, got, want)
		}
	}
}

// What is set is read again, in whichever version this machine has the controllers; the guest of make test-vm has version 2.
func TestSet(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	own, err := Of(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	top := own[slices.IndexFunc(own, func(g Group) bool { return len(g.Controllers) == 0 })].Mount
	home, err := NewHome(top)
	if err != nil {
		t.Fatal(err)
	}
	want, cannot := home.Split(Limits{"memory.max": 64 << 20, "pids.max": 17, "cpu.max": 30000, "cpu.weight": 250, "../cgroup.kill": 1})
	if cannot.String() != "../cgroup.kill 1" {
		t.Fatalf("cannot be had: %v", cannot)
	}
	group := fmt.Sprint("pagurus-test-", os.Getpid())
	sleeper := exec.Command("/proc/self/exe", "-test.run=^$")
	sleeper.Env = []string{"PAGURUS_TEST_WAITS=1"}
	in, err := sleeper.StdinPipe()
	if err = errors.Join(err, sleeper.Start(), os.Mkdir(filepath.Join(top, group), 0o755)); err != nil {
		t.Fatal(err)
	}
	pid := sleeper.Process.Pid
	var other sync.WaitGroup // as the end of another migration does
	other.Go(func() {
		for range 50 {
			home.Sweep()
		}
	})
	if err := errors.Join(write(filepath.Join(top, group), "cgroup.procs", pid), home.Join(group, pid, want), home.Set(group, want)); err != nil {
		t.Error(err)
	}
	other.Wait()
	home.Sweep()
	groups, err := Of(pid)
	if got, _ := Read(groups); err != nil || !cmp.Equal(got, want) {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
	if err := errors.Join(in.Close(), sleeper.Wait(), os.Remove(filepath.Join(top, group))); err != nil {
		t.Error(err)
	}
	home.Sweep()
	for _, dir := range home.legacy {
		if _, err := os.Stat(filepath.Join(dir, legacyPrefix+group)); err == nil {
			t.Errorf("a group is left in %s", dir)
		}
	}
}

func TestMain(m *testing.M) {
	if os.Getenv("PAGURUS_TEST_WAITS") != "" {
		_, _ = os.Stdin.Read(make([]byte, 1)) // until its end
		return
	}
	m.Run()
}
