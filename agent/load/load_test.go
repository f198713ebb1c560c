package load

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

func TestSince(t *testing.T) {
	const s = time.Second
	type waits = map[int]time.Duration
	before := reading{at: time.Unix(0, 0), ran: 100 * s, stalled: []time.Duration{s, s, s}, processes: map[int]counters{
		2: {parent: 1, ran: 10 * s, waited: waits{2: s, 20: 9 * s}},
		3: {parent: 1, ran: s},
		4: {parent: 3, ran: 30 * s},
		5: {parent: 4, ran: 20 * s},
		6: {born: 1, ran: 50 * s, waited: waits{6: 50 * s}},
		8: {parent: 9},
		9: {parent: 8},
	}}
	after := reading{at: time.Unix(2, 0), ran: 103 * s, stalled: []time.Duration{2 * s, s, 9 * s}, processes: map[int]counters{
		2: {parent: 1, ran: 12 * s, waited: waits{2: 2 * s, 21: 3 * s}}, // one thread has ended, another begun
		3: {parent: 1, ran: 52 * s},                                     // its child and grandchild have ended
		6: {born: 2, ran: s, waited: waits{6: s}},                       // another one of that number
	}}
	want := Sample{Running: 1.5, Pressure: &Pressure{CPU: 0.5, IO: 1}, Processes: map[int]Usage{2: {1, 2}, 3: {0.5, 0}, 6: {0.5, 0.5}}}
	if diff := cmp.Diff(want, after.since(before)); diff != "" {
		t.Error(diff)
	}
}

func TestRead(t *testing.T) {
	group := t.TempDir()
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(group, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("cpu.stat", "user_usec 1\n")
	if _, err := read(group); err == nil {
		t.Error("it does without the usage")
	}
	write("cpu.stat", "usage_usec 7\nuser_usec 1\n")
	if r, err := read(group); err != nil || r.ran != 7*time.Microsecond || r.stalled != nil {
		t.Errorf("without pressure: %v, %v, %v", r.ran, r.stalled, err)
	}
	for of, total := range map[string]string{"cpu": "1", "memory": "2", "io": "3"} {
		write(of+".pressure", "some avg10=8.44 avg60=6.61 avg300=2.28 total="+total+"\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=9\n")
	}
	if r, err := read(group); err != nil || !cmp.Equal(r.stalled, []time.Duration{1000, 2000, 3000}) {
		t.Errorf("%v, %v", r.stalled, err)
	}
}

// How much a process gets is up to the machine: in some window one that works is seen to, and one that sleeps not to.
func TestMeasure(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Timeout)
	defer cancel()
	start := func(args ...string) int {
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Wait() }) // it is killed
		return cmd.Process.Pid
	}
	shell, sleeper := start("sh", "-c", "while :; do /bin/true; done"), start("sleep", "1000")
	for {
		s, err := Measure(ctx, 200*time.Millisecond)
		if errors.Is(err, errors.ErrUnsupported) {
			t.Skip(err) // nor would an agent start
		} else if err != nil {
			t.Fatal(err)
		}
		if idle, there := s.Processes[sleeper]; there && idle == (Usage{}) && s.Processes[shell].Running > 0 && s.Running > 0 {
			return
		}
	}
}
