package oci

import (
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
	specs "github.com/opencontainers/runtime-spec/specs-go"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// recordedRoot returns a runc root with the recorded state, whose init is this process.
func recordedRoot(t *testing.T, startOffset uint64) Runc {
	t.Helper()
	var state Object
	stat, err := procfs.Process{PID: os.Getpid()}.Stat()
	r := Runc{Root: t.TempDir()}
	if err := errors.Join(err, readJSON("../testdata/runc/state.json", &state), os.Mkdir(r.Root+"/free", 0o700)); err != nil {
		t.Fatal(err)
	}
	state.Set("init_process_pid", os.Getpid())
	state.Set("init_process_start", stat.StartTime+startOffset)
	data, _ := json.Marshal(state)
	if err := os.WriteFile(r.stateFile("free"), data, 0o600); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestRunning(t *testing.T) {
	for offset, want := range []map[int]State{{os.Getpid(): {"free", "/srv/local/bundle"}}, {}} { // the second PID has been reused
		if got, err := recordedRoot(t, uint64(offset)).Running(); err != nil || !maps.Equal(got, want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	}
}

func TestUnreadableGate(t *testing.T) {
	g, in := Gates{Host: &sandbox.Host{Dir: t.TempDir()}}, &sandbox.Instance{Migration: "m"}
	if err := errors.Join(g.Open(in), os.MkdirAll(filepath.Join(g.Dir("id"), closedMarker), 0o700)); err != nil {
		t.Fatal(err)
	}
	if g.Open(in) == nil {
		t.Error("Open succeeded although it could not read a gate")
	}
}

func TestRevoke(t *testing.T) {
	r := recordedRoot(t, 0)
	if err := (Runc{Root: "/nonexistent"}).Revoke([]string{"--root=" + r.Root}, "free", "/original", json.RawMessage(`{"bounding":["CAP_KILL"]}`)); err != nil {
		t.Fatal(err)
	}
	var state struct {
		Created string
		Config  struct {
			Capabilities struct{ Bounding, Effective []string }
		}
	}
	running, err := r.Running()
	if err := errors.Join(err, readJSON(r.stateFile("free"), &state)); err != nil {
		t.Fatal(err)
	}
	if c := state.Config.Capabilities; running[os.Getpid()].Bundle != "/original" || !slices.Equal(c.Bounding, []string{"CAP_KILL"}) || c.Effective != nil || state.Created == "" {
		t.Errorf("%v, %+v", running, state)
	}
	if err := errors.Join(os.WriteFile(r.stateFile("free"), []byte(`{"config":{}}`), 0o600), r.Revoke(nil, "free", "/original", nil)); err == nil {
		t.Error("an unknown format is accepted")
	}
}

func TestLendToRecordedConfigs(t *testing.T) {
	lent := boundingSet()[:2]
	for _, manager := range []string{"docker", "podman", "containerd", "runc"} {
		var raw Object
		before, err := ReadConfig("../testdata/" + manager)
		if err := errors.Join(err, readJSON("../testdata/"+manager+"/config.json", &raw)); err != nil {
			t.Fatal(err)
		}
		lend(raw, "/bundle", append(lent[:2:2], "CAP_OF_A_LATER_KERNEL"))
		var after specs.Spec
		if data, _ := json.Marshal(raw); json.Unmarshal(data, &after) != nil {
			t.Fatalf("%s: %s", manager, data)
		}
		p := after.Process
		if !slices.Equal(p.Args, []string{"/proc/self/fd/3"}) || !slices.Equal(p.Capabilities.Effective, lent) || p.Rlimits != nil || !filepath.IsAbs(after.Root.Path) {
			t.Errorf("%s: process %+v, root %+v", manager, p, after.Root)
		}
		if diff := gocmp.Diff([]any{before.Linux, before.Mounts, before.Process.Env}, []any{after.Linux, after.Mounts, p.Env}); diff != "" {
			t.Errorf("%s: other settings have changed: %s", manager, diff)
		}
	}
}

func TestCapabilityNames(t *testing.T) {
	all := boundingSet()
	if len(all) == 0 || slices.ContainsFunc(all, func(name string) bool { return !regexp.MustCompile(`^CAP_[A-Z_]+$`).MatchString(name) }) {
		t.Errorf("the bounding set is %q", all)
	}
}
