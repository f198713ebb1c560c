package e2e

import (
	"cmp"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

// TestKinds moves programs that have one kind of kernel state each, and that check it in detail
// after each move.
func TestKinds(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for _, k := range []struct {
		name    string // in the script
		script  string // kinds.py, if it is empty
		prepare string // on every host
	}{
		{name: "fifo", prepare: "cd /srv/local && rm -f both alone left && mkfifo both alone left"},
		{name: "terminal"},
		{name: "controlling"},
		{name: "segment"},
		{name: "processes"},
		{name: "kernel"},
		{name: "netlink"},
		{name: "ended"},
		{name: "namespaces", script: "descriptors.py"},
		{name: "leases", script: "descriptors.py"},
		{name: "clock", script: "descriptors.py"},
		{name: "watches", script: "descriptors.py"},
		{name: "owners", script: "descriptors.py"},
		{name: "removed", script: "descriptors.py"},
		{name: "hungup", script: "descriptors.py"},
		{name: "tty", script: "descriptors.py"},
		{name: "epolls", script: "descriptors.py"},
		{name: "pipes", script: "descriptors.py"},
		{name: "threads", script: "descriptors.py"},
		{name: "overflown", script: "descriptors.py"},
		{name: "marks", script: "descriptors.py"},
		{name: "rings", script: "memory.py"},
		{name: "jailed", script: "families.py"},
		{name: "steered", script: "descriptors.py"},
		{name: "tables", script: "families.py"},
		{name: "memory", script: "families.py"},
		{name: "adopted", script: "families.py"},
		{name: "groups", script: "families.py"},
		{name: "upgraded", script: "families.py"},
		{name: "deadline", script: "families.py"},
	} {
		t.Run(k.name, func(t *testing.T) {
			ctx := limit(t, 2*time.Minute)
			for _, h := range []string{"host-a", "host-b"} {
				if k.prepare != "" {
					on(ctx, t, h, "sh", "-c", k.prepare)
				}
			}
			p := start(ctx, t, "host-a", "python3", script(t, cmp.Or(k.script, "kinds.py")), "$ASK", k.name)
			tour(ctx, t, p, func() { content(ctx, t, p) })
		})
	}
}

// TestHugePages: memory of hugetlbfs moves.
func TestHugePages(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, 2*time.Minute)
	const pool = "/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages" // of the whole machine
	size := func() int {
		text, err := os.ReadFile(pool)
		pages, err1 := strconv.Atoi(strings.TrimSpace(string(text)))
		if err != nil || err1 != nil {
			t.Fatal(err, err1)
		}
		return pages
	}
	resize := func(pages int) {
		if err := os.WriteFile(pool, []byte(strconv.Itoa(pages)), 0); err != nil || size() < pages {
			t.Fatalf("asking for %d huge pages gives %d: %v", pages, size(), err)
		}
	}
	before := size()
	t.Cleanup(func() { resize(before) })
	resize(before + 3*15) // for the program, its shell, and a copy that is ending
	p := start(ctx, t, "host-a", "python3", script(t, "memory.py"), "$ASK", "huge")
	tour(ctx, t, p, func() { content(ctx, t, p) })
}

// A program may have closed nearly all that others have open.
func TestOneDescriptor(t *testing.T) {
	need(t, "python3")
	ctx := limit(t, time.Minute)
	p := start(ctx, t, "host-a", "python3", "-c", "import os, time; print('ready', flush=True); os.close(1); os.close(2); time.sleep(1000)", "$ASK")
	for _, to := range []string{"host-b", "host-a"} {
		moved(ctx, t, p, to)
	}
}
