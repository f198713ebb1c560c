package vm

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

const module = "github.com/pagurus-project/pagurus/"

var (
	only  = flag.String("guest.packages", "", "of the packages, only those that match this regular expression")
	tests = flag.String("guest.run", "", "of their tests, only those that match this one")
)

// A suite is the tests of a package that depend on what the kernel is like.
type suite struct {
	pkg string
	// run and skip choose tests: an emulated processor is too slow for some.
	run, skip string
	// must are tests that have to pass there, not to be skipped: what this
	// kernel is booted for.
	must []string
	args []string // further flags of the test binary
}

// migrations run on both kernels.
var migrations = suite{
	pkg: "migrate/target", run: "^(TestPostCopy|TestRings$)", args: []string{"-postcopy.program=" + BuiltDir + "/postcopy", "-kinds.program=" + BuiltDir + "/kinds"},
	must: []string{"TestPostCopy", "TestPostCopyLateEvents", "TestPostCopyEndlessEvents", "TestPostCopyKillsChild", "TestPostCopyWorkload", "TestRings"},
}

// holds tests the nftables sets, whose implementation differs between kernels.
var holds = suite{pkg: "tcprepair/hold", run: "^(TestFlows|TestBeginLosesNothing)$", must: []string{"TestFlows/limited", "TestBeginLosesNothing"}}

// fileTracking tests the BPF programs, and the file systems that need no mkfs.
var fileTracking = []suite{
	{pkg: "migrate/internal/storage/writetrack", must: []string{"TestTracker"}},
	{
		pkg: "migrate/internal/storage/mirror", run: "^(TestEveryWayOfWriting|TestUnmodifiedFilesAreNotRead|TestOverlayInsideCarriedDirectory)$", args: []string{"-writes.program=" + BuiltDir + "/writes"},
		must: []string{"TestEveryWayOfWriting/tmpfs/writes+names", "TestEveryWayOfWriting/overlay/writes+names", "TestUnmodifiedFilesAreNotRead"},
	},
}

// onGuests are those of each guest. They run side by side, on one processor of this machine each, and take about as long.
var onGuests = [][]suite{{
	{pkg: "migrate/dirty", must: []string{"TestWrittenPagesOnly/soft-dirty", "TestPagesThatVanish/soft-dirty", "TestRandomOperations/soft-dirty", "TestSuspects"}},
	{pkg: "migrate/freezer", run: "^TestBirths$", must: []string{"TestBirths"}},
	{pkg: "migrate/cgroup", must: []string{"TestSet"}},
	{pkg: "internal/procfs"},
	{pkg: "migrate/internal/kernel/kstate", must: []string{"TestIsSemaphore"}},
	{pkg: "migrate/internal/kind", run: "^(TestNotedFile|TestOwnsPipe)$", must: []string{"TestNotedFile/idle", "TestNotedFile/covered", "TestOwnsPipe"}},
	{pkg: "migrate/internal/state/netsock", run: "^(TestGlance|TestHiddenOptions)$", must: []string{"TestGlance/IPv4", "TestGlance/IPv6", "TestGlance/mapped", "TestHiddenOptions"}},
	{pkg: "migrate/internal/state/stdio", run: "^TestTerminalQueues$", must: []string{"TestTerminalQueues/full"}},
	{pkg: "parasite", skip: "^TestKilledTracer$"},
	{pkg: "migrate/source", run: "^(TestReplica|TestInspectRefuses|TestRareSockets)$", must: []string{"TestReplica", "TestInspectRefuses", "TestRareSockets/SCTP", "TestRareSockets/kTLS"}},
	{pkg: "agent", run: "^TestKernelThread$", must: []string{"TestKernelThread"}},
	{pkg: "tcprepair", must: []string{"TestStates", "TestFullQueues", "TestSigned", "TestArriveSlowly"}},
	{pkg: "tcprepair/udp", must: []string{"TestQueue", "TestGroups", "TestUnfinished"}},
	migrations,
}, {
	fileTracking[0], fileTracking[1], holds,
	{pkg: "tcprepair/forward", skip: "^TestMany$", must: []string{"TestMovedAway", "TestMovedOn", "TestBothGuests", "TestBothAnywhere"}},
	{pkg: "migrate/unixsock", must: []string{"TestPublish", "TestAbstract", "TestList"}},
	{
		pkg: "migrate/target", run: "^(TestMoveWorkloads|TestMoveKeys|TestMoveConfined|TestMissedWrites|TestWaits)$", skip: "^TestMoveWorkloads$/^(float|epoll|gosched)$",
		must: []string{"TestMoveWorkloads/memory", "TestMoveKeys", "TestMoveConfined", "TestMissedWrites", "TestWaits"},
	},
}}

// modules are what the tests need, each after those that it depends on.
var modules = []string{
	"net/unix/unix_diag.ko", "net/netlink/netlink_diag.ko", "net/ipv4/inet_diag.ko", "net/ipv4/tcp_diag.ko", "net/ipv4/udp_diag.ko", "net/packet/af_packet_diag.ko", "drivers/net/veth.ko",
	"net/llc/llc.ko", "net/802/stp.ko", "net/bridge/bridge.ko", "net/sched/sch_tbf.ko",
	"lib/libcrc32c.ko", "net/netfilter/nfnetlink.ko", "net/netfilter/nf_tables.ko",
	"net/netfilter/nf_dup_netdev.ko", "net/netfilter/nft_dup_netdev.ko", "net/netfilter/nft_fwd_netdev.ko",
	"net/ipv4/netfilter/nf_dup_ipv4.ko", "net/ipv4/netfilter/nft_dup_ipv4.ko", "net/netfilter/nft_fib.ko", "net/ipv4/netfilter/nft_fib_ipv4.ko",
	"net/xfrm/xfrm_algo.ko", "net/xfrm/xfrm_user.ko", "net/tls/tls.ko", "net/ipv4/udp_tunnel.ko", "net/ipv6/ip6_udp_tunnel.ko", "net/sctp/sctp.ko",
	"fs/overlayfs/overlay.ko",
}

// build makes test binaries and programs without cgo.
func build(t *testing.T, args ...string) {
	t.Helper()
	cmd := exec.Command("go", args...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	cmd.Dir = "../.."
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", cmd.Args, err, out)
	}
}

var (
	result  = regexp.MustCompile(`^\s*--- (PASS|FAIL|SKIP): (\S+)`)
	speaker = regexp.MustCompile(`^=== (RUN|PAUSE|CONT|NAME) +(\S+)`)
)

// without is what a program of tests said, without the tests that went well. What comes behind a result belongs to nobody, as
// when the program panics.
func without(lines []string) []string {
	well := make(map[string]bool)
	for _, line := range lines {
		if found := result.FindStringSubmatch(line); found != nil && found[1] != "FAIL" {
			well[found[2]] = true
		}
	}
	var kept []string
	var speaks, said string // who does, and of whom the last line was
	for _, line := range lines {
		if found := speaker.FindStringSubmatch(line); found != nil {
			speaks = found[2]
			continue
		}
		if found := result.FindStringSubmatch(line); found != nil {
			speaks = ""
			if found[1] == "FAIL" {
				kept = append(kept, line)
			}
			continue
		}
		if well[speaks] {
			continue
		}
		if speaks != said && speaks != "" {
			kept = append(kept, "=== NAME  "+speaks)
		}
		kept, said = append(kept, line), speaks
	}
	return kept
}

// debianKernel is Debian's own, of this machine's release or another suite.
func debianKernel(t *testing.T, suite string) *Kernel {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = t.TempDir()
	}
	kernel, err := DebianKernel(t.Context(), "linux-image-cloud-amd64", suite, filepath.Join(cache, "pagurus", "kernels"))
	if errors.Is(err, ErrUnavailable) {
		testenv.Missing(t, err)
	}
	if err != nil {
		t.Fatal(err)
	}
	return kernel
}

// The kernel of the distribution has soft-dirty and lacks what newer ones have:
// everything that touches the kernel works there too.
func TestDebianKernel(t *testing.T) {
	testenv.Long(t)
	testenv.Tool(t, "qemu-system-x86_64")
	kernel := debianKernel(t, "")
	config, err := kernel.Config()
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("kernel %s", kernel.Release)
	if !strings.Contains(config, "\nCONFIG_MEM_SOFT_DIRTY=y\n") {
		t.Errorf("kernel %s has no soft-dirty bits", kernel.Release)
	}

	built := buildPrograms(t)
	for i, suites := range onGuests {
		if suites = selected(t, suites...); len(suites) > 0 {
			t.Run(fmt.Sprint("guest ", i), func(t *testing.T) {
				t.Parallel()
				runOn(t, Guest{Kernel: kernel, Modules: modules, MemoryMB: 3072, CPUs: 2, Built: built}, suites)
			})
		}
	}
}

// Debian's backported kernel, Linux 6.12, has both dirty-page trackers.
func TestBackportsKernel(t *testing.T) {
	testenv.Long(t)
	testenv.Tool(t, "qemu-system-x86_64")
	kernel := debianKernel(t, "bookworm-backports")
	t.Logf("kernel %s", kernel.Release)
	trackers := suite{pkg: "migrate/dirty", must: []string{"TestSkipHoles"}}
	for _, test := range []string{"TestWrittenPagesOnly/", "TestPagesThatVanish/", "TestRandomOperations/"} {
		trackers.must = append(trackers.must, test+"soft-dirty", test+"userfaultfd")
	}
	runOn(t, Guest{Kernel: kernel, Modules: modules, MemoryMB: 3072, CPUs: 2, Built: buildPrograms(t)}, selected(t, trackers, migrations, fileTracking[0], holds))
}

// A hardened kernel lets only the tracer's thread write to protected memory.
func TestRestrictedProcMem(t *testing.T) {
	testenv.Long(t)
	testenv.Tool(t, "qemu-system-x86_64")
	guest := Guest{Kernel: debianKernel(t, "bookworm-backports"), Modules: modules, MemoryMB: 2048, CPUs: 2, Built: buildPrograms(t), Parameters: "proc_mem.force_override=ptrace"}
	runOn(t, guest, selected(t,
		suite{pkg: "parasite", run: "^TestProtectedMemory$", must: []string{"TestProtectedMemory"}},
		suite{pkg: "migrate/target", run: "^TestMoveWorkloads$/^memory$", must: []string{"TestMoveWorkloads/memory"}}))
}

// selected returns the suites that match -guest.packages.
func selected(t *testing.T, suites ...suite) []suite {
	t.Helper()
	pattern, err := regexp.Compile(*only)
	if err != nil {
		t.Fatal(err)
	}
	return slices.DeleteFunc(slices.Clone(suites), func(s suite) bool { return !pattern.MatchString(s.pkg) })
}

// buildPrograms builds the programs that tests migrate, because a guest has no compiler.
func buildPrograms(t *testing.T) map[string]string {
	t.Helper()
	dir := t.TempDir()
	workload := filepath.Join(dir, "workload")
	build(t, "build", "-o", workload, "./e2e/workload")
	built := map[string]string{module + "e2e/workload": workload}
	for name, sources := range map[string][]string{
		"postcopy": {"../../migrate/target/testdata/postcopy.c"},
		"writes":   {"../testdata/writes.c"},
		"kinds":    {"../testdata/kinds/main.c", "../testdata/kinds/rings.c"},
	} {
		built[name] = filepath.Join(dir, name)
		compile(t, built[name], sources...)
	}
	return built
}

// compile builds a C program that needs no libraries in the guest.
func compile(t *testing.T, program string, sources ...string) {
	t.Helper()
	cc := exec.Command(testenv.Tool(t, "cc"), append([]string{"-O1", "-static", "-pthread", "-o", program}, sources...)...)
	if out, err := cc.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", cc.Args, err, out)
	}
}

func runOn(t *testing.T, guest Guest, suites []suite) {
	dir := t.TempDir()
	must := make(map[string][]string)
	for _, p := range suites {
		file := filepath.Join(dir, strings.ReplaceAll(p.pkg, "/", "-")+".test")
		build(t, "test", "-c", "-o", file, "./"+p.pkg)
		if _, err := os.Stat(file); err != nil {
			t.Fatalf("%s has no tests: %v", p.pkg, err)
		}
		if *tests != "" {
			p.run = *tests
		} else {
			must[p.pkg] = p.must
		}
		guest.Tests = append(guest.Tests, TestBinary{
			Package: p.pkg, File: file, Sources: filepath.Join("../..", p.pkg),
			Args: append([]string{"-test.v", "-test.short", "-test.timeout=1h", "-test.run=" + p.run, "-test.skip=" + p.skip}, p.args...),
		})
	}

	say := func(line string) {
		if testing.Verbose() { // those that fail are told in any case
			t.Log(line)
		}
	}
	err := guest.Boot(t.Context(), dir, say, func(o Outcome) {
		t.Run(o.Package, func(t *testing.T) {
			var passed []string
			for _, line := range o.Lines {
				if found := result.FindStringSubmatch(line); found != nil && found[1] == "PASS" {
					passed = append(passed, found[2])
				}
			}
			for _, name := range must[o.Package] {
				if !slices.Contains(passed, name) {
					t.Errorf("%s did not pass", name)
				}
			}
			if o.Status != "0" || len(passed) == 0 {
				t.Errorf("ended with %s, %d tests passed\n%s", o.Status, len(passed), strings.Join(without(o.Lines), "\n"))
			}
		})
	})
	if errors.Is(err, ErrUnavailable) {
		testenv.Missing(t, err)
	}
	if err != nil {
		t.Error(err)
	}
}

// What the console says is taken apart as it was put together, whatever the
// programs write in between.
func TestListen(t *testing.T) {
	const said = "SeaBIOS\r\n\r\n" +
		"\n" + MarkBegin + "one\r\n=== RUN TestA\r\n--- PASS: TestA (0.00s)\r\n\n" + MarkEnd + "0\n" +
		"between\n" +
		"\n" + MarkBegin + "two\nno newline at the end\n" + MarkEnd + "exit status 2\n" +
		"\n" + MarkBegin + "three\nlast words\n"
	var got []string
	ended, err := listen(strings.NewReader(said), func(string) {}, func(o Outcome) {
		got = append(got, fmt.Sprintf("%s %q %q", o.Package, o.Status, o.Lines))
	})
	if err != nil || ended != 2 {
		t.Errorf("%d programs ended, %v", ended, err)
	}
	want := []string{
		`one "0" ["=== RUN TestA" "--- PASS: TestA (0.00s)" ""]`,
		`two "exit status 2" ["no newline at the end"]`,
		`three "the guest ended" ["last words"]`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("%q\nwant\n%q", got, want)
	}
	_, err = listen(strings.NewReader(MarkTrap+"no ttyS1\n"), func(string) {}, func(Outcome) {})
	if err == nil || err.Error() != "no ttyS1" {
		t.Errorf("trap: %v", err)
	}
}

// Of what a program of tests said, its failures are told.
func TestWithout(t *testing.T) {
	said := []string{
		"=== RUN   TestA", "=== RUN   TestA/one", "a", "--- PASS: TestA (0.00s)", "    --- PASS: TestA/one (0.00s)",
		"=== RUN   TestB", "=== RUN   TestB/one", "b one", "=== RUN   TestB/two", "b two", "--- FAIL: TestB (0.00s)", "    --- PASS: TestB/one (0.00s)", "    --- FAIL: TestB/two (0.00s)",
		"=== RUN   TestC", "c", "--- SKIP: TestC (0.00s)",
		"=== RUN   TestD", "d", "panic: D", "goroutine 1 [running]:",
	}
	want := []string{
		"=== NAME  TestB/two", "b two", "--- FAIL: TestB (0.00s)", "    --- FAIL: TestB/two (0.00s)",
		"=== NAME  TestD", "d", "panic: D", "goroutine 1 [running]:",
	}
	if got := without(said); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	said = []string{
		"=== RUN   TestA", "=== PAUSE TestA", "=== RUN   TestB", "=== PAUSE TestB",
		"=== CONT  TestA", "a", "=== CONT  TestB", "b", "=== NAME  TestA", "a again", "--- FAIL: TestA (0.00s)", "--- PASS: TestB (0.00s)",
	}
	want = []string{"=== NAME  TestA", "a", "a again", "--- FAIL: TestA (0.00s)"}
	if got := without(said); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	said = []string{"=== RUN   TestA", "a", "--- PASS: TestA (0.00s)", "panic: Log in goroutine after TestA has completed"}
	if got := without(said); !slices.Equal(got, said[3:]) {
		t.Errorf("%q, want %q", got, said[3:])
	}
}

// Where there is no such package, there is no guest, and no failure.
func TestUnknownKernel(t *testing.T) {
	_, err := DebianKernel(context.Background(), "linux-image-of-nobody", "", t.TempDir())
	if !errors.Is(err, ErrUnavailable) {
		t.Error(err)
	}
}

// A guest outlives its kernel's patching itself, which it does whenever a test makes the first packet hold or drops the last.
func TestPatchedKernel(t *testing.T) {
	testenv.Long(t)
	dir := t.TempDir()
	patcher := filepath.Join(dir, "patcher")
	build(t, "build", "-o", patcher, "./e2e/vm/patcher")
	guest := Guest{Kernel: debianKernel(t, ""), MemoryMB: 512, CPUs: 2, Tests: []TestBinary{{Package: "patcher", File: patcher}}}
	ctx, cancel := context.WithTimeout(t.Context(), 5*testenv.Timeout)
	defer cancel()
	err := guest.Boot(ctx, dir, func(line string) { t.Log(line) }, func(o Outcome) {
		if o.Status != "0" {
			t.Errorf("ended with %s", o.Status)
		}
	})
	if errors.Is(err, ErrUnavailable) {
		testenv.Missing(t, err)
	}
	if err != nil {
		t.Error(err)
	}
}
