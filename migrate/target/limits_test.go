package target_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/cgroup"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// What control groups hold a process to is told as lost, unless it is to go along.
func TestMoveLimits(t *testing.T) {
	host := newSource(t)
	mount, err := freezer.Mount()
	if err != nil {
		t.Fatal(err)
	}
	home, err := cgroup.NewHome(mount)
	if err != nil {
		t.Fatal(err)
	}
	name := fmt.Sprint("limited-", os.Getpid())
	group := freezer.At(mount).Child(name)
	t.Cleanup(func() {
		removeGroups(t, group.Dir())
		home.Sweep()
	})
	w := startWorkload(t, "memory", "-size", "16MiB")
	want := cgroup.Limits{"memory.max": 256 << 20, "pids.max": 99, "cpu.max": 150_000, "cpu.weight": 250}
	if err := errors.Join(group.Make(), group.Add(w.pid), home.Join(name, w.pid, want), home.Set(name, want)); err != nil {
		t.Fatal(err)
	}
	in, err := host.Inspect(t.Context(), source.Config{Migration: "look", PID: w.pid, Save: func(source.Plan) error { return nil }})
	if err != nil || !slices.ContainsFunc(in.Warnings, func(f migrate.Finding) bool {
		return f.Code == migrate.CodeLost && strings.Contains(f.Detail, want.String()) && strings.Contains(f.Hint, "--carry-limits")
	}) {
		t.Errorf("without the option: %+v, %v", in, err)
	}
	d := move(t, host, w.pid, migrate.Options{CarryLimits: true}.WithDefaults())
	groups, err := cgroup.Of(d.arrived(w.pid))
	if got, _ := cgroup.Read(groups); err != nil || !maps.Equal(got, want) {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
	w.ask()
}
