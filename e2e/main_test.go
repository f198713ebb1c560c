package e2e

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
)

// bed is the one lab of all tests that this process runs (labs_test.go). It takes seconds to make, and that a lab
// still works after everything that tests have done to it is a test by itself.
var bed *testbed.Bed

// profile is the profile of that lab.
var profile = lab.ProfilePlain

func TestMain(m *testing.M) {
	lab.Main()
	if os.Geteuid() != 0 {
		fmt.Fprintln(os.Stderr, "e2e: not root: every test that moves a process is left out")
		return
	}
	flag.IntVar(&trips, "trips", trips, "how often most tests move their program there and back")
	flag.DurationVar(&leastTimeout, "rto", leastTimeout, "TCP's least retransmission timeout in tests that look for them; the kernel's own, 200ms, takes a quiet machine")
	flag.IntVar(&chaosRuns, "chaos", chaosRuns, "how many migrations each test of chaos disturbs")
	flag.Uint64Var(&chaosSeed, "seed", chaosSeed, "of the first of these, as its name has it; 0: the time")
	flag.BoolVar(&vanishEverywhere, "vanish", false, "have hosts vanish at each instant, which takes minutes")
	labs := flag.Int("labs", 3, "in how many labs tests run at a time")
	flag.StringVar((*string)(&profile), "profile", string(profile), "lab profile: plain or production")
	flag.Parse()
	trips = testenv.Size(1, trips)
	switch {
	case flag.Lookup("test.list").Value.String() != "":
		os.Exit(m.Run())
	case os.Getenv(worker) != "":
		os.Exit(inLab(func() int { return work(m) }))
	}
	tests, err := chosen()
	switch {
	case err != nil:
		fmt.Fprintln(os.Stderr, "e2e: listing the tests:", err)
		os.Exit(1)
	case min(*labs, len(tests)) > 1:
		os.Exit(spread(tests, min(*labs, len(tests))))
	}
	os.Exit(inLab(m.Run))
}

// inLab calls run while there is a lab, and returns its exit code.
func inLab(run func() int) int {
	// An interrupted run takes its lab down: a lab ends with who made it, but
	// its directory and control groups do not.
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	defer stop()
	// What goes before a program, as pyenv's python3 does, is not to be taken for it.
	err := os.Setenv("PATH", "/usr/bin:/bin:"+os.Getenv("PATH"))
	if err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
		return 1
	}
	bed, err = testbed.Up(ctx, lab.Options{Profile: profile, Hosts: 3, NoFastPath: testenv.NoFastPath()})
	if err != nil {
		fmt.Fprintln(os.Stderr, "e2e: making a lab:", err)
		return 1
	}
	if testenv.AlwaysVerify() {
		bed.Verify = true
	}
	context.AfterFunc(ctx, func() { _ = bed.Down(context.WithoutCancel(ctx)) })
	code := run()
	if code != 0 {
		saveLogs()
	}
	if err := bed.Down(context.WithoutCancel(ctx)); err != nil {
		fmt.Fprintln(os.Stderr, "e2e: taking the lab down:", err)
		return 1
	}
	return code
}

// anotherLab is in the place of the common one until the test is over, for what no lab recovers from.
func anotherLab(ctx context.Context, t *testing.T) {
	t.Helper()
	anotherLabWith(ctx, t, lab.Options{Bin: bed.Bin, Profile: profile})
}

func anotherLabWith(ctx context.Context, t *testing.T, o lab.Options) {
	t.Helper()
	l, err := lab.Up(ctx, o)
	if err != nil {
		t.Fatal(err)
	}
	adoptLab(ctx, t, l)
}

// adoptLab does so with one that is up.
func adoptLab(ctx context.Context, t *testing.T, l *lab.Lab) {
	common := bed
	bed = &testbed.Bed{Lab: l, Bin: common.Bin}
	t.Cleanup(func() {
		if t.Failed() {
			saveLogs()
		}
		bed = common
		if err := l.Down(context.WithoutCancel(ctx)); err != nil {
			t.Error(err)
		}
	})
}

// saveLogs keeps what the daemons had to say, where the lab's end does not reach it.
func saveLogs() {
	dir, err := os.MkdirTemp("", "pagurus-e2e-logs-")
	if err == nil {
		err = bed.SaveLogs(dir)
	}
	fmt.Fprintln(os.Stderr, "e2e: the daemons' logs are in", dir, err)
}

// limit returns a context that expires if the test hangs: long after d, the most that it takes on an idle machine.
func limit(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*d+testenv.Timeout)
	t.Cleanup(cancel)
	return ctx
}
