package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// Who is killed.
const (
	source      = "source agent"
	destination = "destination agent"
	leader      = "raft leader"
	follower    = "raft follower"
	bystander   = "third host"
)

// A fault is a migration that somebody is killed in. It goes from host-a to
// host-b, and a service address goes along.
type fault struct {
	t       *testing.T
	ctx     context.Context
	process *testbed.Process
	id      string
	held    *lab.Daemon     // a daemon that stops itself, or nil
	hold    string          // the file that makes it
	along   []netip.Prefix  // the service addresses that go along
	clients testbed.Clients // of the process, by the first of them
	silent  testbed.Clients // others, so many that their connections are made ahead of the freeze
	left    []string        // in processes, at the end
	unix    string          // where it listens, too
	by      string          // the host whose agent is asked; host-c, if none is named
}

// alongFault is the service address.
var alongFault = netip.MustParsePrefix("10.77.0.110/24")

// An instant at which to kill: a point at which an agent is held (package agent), and
// what shows that the migration is there.
type instant struct {
	point string
	held  string // the host whose agent is held
	flags []string
	state migrate.State // of the record; what the leader cannot know yet shows in the journals
	// The phases in the journals of the two sides.
	source, target string
	frozen         bool // the source's control group is
	// What becomes of it if the source's agent, the destination's or the leader
	// is killed. The process runs where that says.
	outcomes [3]migrate.State
	after    *detour // nil: a migration gets there when nothing goes wrong
}

// A detour is a trouble at an earlier instant.
type detour struct {
	at      instant
	trouble string
}

func (i instant) String() string {
	if i.after == nil {
		return i.point
	}
	return fmt.Sprintf("%s on %s after %s at %s", i.point, i.held, i.after.trouble, i.after.at)
}

var instants = []instant{
	{
		"inspecting", "host-a", nil, migrate.StatePreflight, "", "", false, [3]migrate.State{migrate.StateDone, migrate.StateDone, migrate.StateDone}, nil,
	},
	{
		"reserving", "host-b", nil, migrate.StatePreflight, "", "reserved", false, [3]migrate.State{migrate.StateDone, migrate.StateDone, migrate.StateDone}, nil,
	},
	{
		"copying", "host-a", []string{"--bandwidth", "200Mbit"}, migrate.StatePrecopy, "running", "reserved", false, [3]migrate.State{migrate.StateAborted, migrate.StateAborted, migrate.StateDone}, nil,
	},
	{
		"stopped", "host-a", nil, migrate.StatePrecopy, "running", "reserved", false, [3]migrate.State{migrate.StateAborted, migrate.StateAborted, migrate.StateDone}, nil,
	},
	{
		"built", "host-b", nil, migrate.StateFrozen, "running", "reserved", true, [3]migrate.State{migrate.StateAborted, migrate.StateAborted, migrate.StateDone}, nil,
	},
	{
		"promising", "host-a", nil, migrate.StatePrepared, "running", "prepared", true, [3]migrate.State{migrate.StateAborted, migrate.StateDone, migrate.StateDone}, nil,
	},
	{
		"promised", "host-a", nil, migrate.StatePrepared, "promised", "prepared", true, [3]migrate.State{migrate.StateDone, migrate.StateDone, migrate.StateDone}, nil,
	},
	{
		"committing", "host-b", nil, migrate.StateCommitted, "promised", "prepared", true, [3]migrate.State{migrate.StateDone, migrate.StateDone, migrate.StateDone}, nil,
	},
	{
		"arriving", "host-b", nil, migrate.StateCommitted, "promised", "prepared", true, [3]migrate.State{migrate.StateDone, migrate.StateDone, migrate.StateDone}, nil,
	},
	{
		"disposing", "host-a", nil, migrate.StateCommitted, "promised", "over", true, [3]migrate.State{migrate.StateDone, migrate.StateDone, migrate.StateDone}, nil,
	},
}

// TestKills kills each of those who take part in a migration with SIGKILL, at
// each instant. Afterwards exactly one copy runs, and nothing is left over.
func TestKills(t *testing.T) {
	for _, instant := range instants {
		for i, victim := range []string{source, destination, leader} {
			t.Run(instant.point+" "+victim, func(t *testing.T) {
				if instant.point != "promising" {
					testenv.Long(t)
				}
				f := newFault(t, instant.held, instant.point)
				f.begin(instant.flags...)
				mustServe(t, f.clients, func() {
					f.await("the migration to be held", f.isHeld)
					f.mustBe(instant)
					back := f.kill(victim)
					f.letGo()
					f.await("the "+victim+" to be back", back)
					f.judge([]migrate.State{instant.outcomes[i]})
				})
				f.end()
			})
		}
	}
}

// TestSignalWhileFrozen: it arrives, or the result says that it may not have.
func TestSignalWhileFrozen(t *testing.T) {
	testenv.Long(t)
	for _, victim := range []string{leader, source, destination} {
		t.Run(victim, func(t *testing.T) {
			f := newFault(t, "host-b", "committing")
			f.begin()
			f.await("the migration to be held", f.isHeld)
			pid := f.process.PID
			if err := host(t, "host-a").Kill(f.ctx, pid, unix.SIGUSR1); err != nil { // for which it prints its verdict
				t.Fatal(err)
			}
			back := f.kill(victim)
			f.letGo()
			f.await("the "+victim+" to be back", back)
			f.judge([]migrate.State{migrate.StateDone})
			reason := f.report().Reason
			told := strings.Contains(reason, "SIGUSR1") && strings.Contains(reason, fmt.Sprint("to process ", pid))
			if told != (victim != leader) {
				t.Errorf("the result says %q", reason)
			}
			if told && !f.report().Incomplete {
				t.Errorf("a migration that ends with %q is not incomplete", reason)
			}
			if !told {
				f.await("the signal", func() bool { return strings.Contains(f.process.Output(), "{") })
			}
			f.end()
		})
	}
}

// TestHangingDestination: the source does not wait for it, nor for a word about it. The process serves again while it still hangs.
func TestHangingDestination(t *testing.T) {
	testenv.Long(t)
	f := newFault(t, "host-b", "built")
	f.begin()
	f.await("the migration to be held", f.isHeld)
	f.await("the process to go on", func() bool { return !f.frozen() })
	mustServe(t, f.clients, func() {})
	f.await("the abort", func() bool { return f.report().State.Final() })
	if r := f.report(); !strings.Contains(r.Reason, "timed out waiting for the destination") || !f.isHeld() {
		t.Errorf("%s: %s", r.State, r.Reason)
	}
	f.letGo()
	f.judge([]migrate.State{migrate.StateAborted})
	f.end()
}

// mustBe waits until the migration is where an instant is.
func (f *fault) mustBe(i instant) {
	f.t.Helper()
	where := func() (state migrate.State, source, target string, frozen bool) {
		var r migrate.Report
		f.ask(&r, "show", f.id)
		return r.State, f.phase("host-a", "source"), f.phase("host-b", "target"), f.frozen()
	}
	there := func() bool {
		state, source, target, frozen := where()
		return state == i.state && source == i.source && target == i.target && (frozen == i.frozen || i.point == "stopped")
	}
	if err := testbed.Await(limit(f.t, 10*time.Second), i.point, func() (bool, error) { return there(), nil }); err != nil {
		state, source, target, frozen := where()
		f.t.Fatalf("%v: it is %s, the source %q, the destination %q, frozen: %v", err, state, source, target, frozen)
	}
	mustBePrivate(f.t, f.root("host-a")+"/run/pagurus/", f.root("host-b")+"/run/pagurus/")
	// What must not remain would be seen. A stopped process is held by the freezer if it is proven, and otherwise by ptrace.
	if found, err := f.process.Remains(); i.point == "copying" && !strings.Contains(fmt.Sprint(found), "pagemap") || i.point == "stopped" && !f.frozen() && !strings.Contains(fmt.Sprint(found), "TracerPid") {
		f.t.Errorf("processes have %q, %v", found, err)
	}
}

// newFault starts a program, of which a migration will be held at a point.
func newFault(t *testing.T, held, point string) *fault {
	t.Helper()
	return newFaultAt(t, held, point, netip.AddrPortFrom(alongFault.Addr(), 7351).String())
}

// newFaultAt has it listen at more than the service address, and at more of those.
func newFaultAt(t *testing.T, held, point, listen string, more ...netip.Prefix) *fault {
	t.Helper()
	ctx := limit(t, 90*time.Second)
	for _, h := range bed.Lab.Hosts() {
		agentAnswers(ctx, t, h.Name()) // after the case before this one
	}
	f := &fault{t: t, ctx: ctx, along: append([]netip.Prefix{alongFault}, more...)}
	for _, p := range f.along {
		addAddress(ctx, t, p, "host-a")
	}
	at := netip.AddrPortFrom(alongFault.Addr(), 7351)
	f.unix = filepath.Join("/srv/local", filepath.Base(t.TempDir())+fmt.Sprint(time.Now().UnixNano()), "echo")
	for _, h := range []string{"host-a", "host-b"} {
		dir := filepath.Dir(filepath.Join(f.root(h), f.unix))
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
	}
	f.process = start(ctx, t, "host-a", "$BIN/workload", "memory", "-size", "64MiB", "-threads", "3", "-echo", listen, "-unix", f.unix, "-datagrams", at.String(), "-ask", "$ASK")
	f.clients, f.silent = dialAll(ctx, t, at, 3), dialAll(ctx, t, at, 20)
	if held != "" {
		f.holdAt(held, point)
	}
	return f
}

// end ends the clients, of which none may have lost its connection.
func (f *fault) end() {
	f.t.Helper()
	for i, c := range f.silent {
		if err := c.Ask(); err != nil {
			f.t.Errorf("client %d, which was silent: %v", i, err)
		}
	}
	if err := errors.Join(f.clients.End(), f.silent.End()); err != nil {
		f.t.Error(err)
	}
}

// holdAt has a host's agent stop itself at a point.
func (f *fault) holdAt(held, point string) {
	f.t.Helper()
	f.holdDaemon(held, "agent", "run/pagurus", point)
}

func (f *fault) holdDaemon(name, daemon, dir, point string) {
	f.t.Helper()
	hold := filepath.Join(f.root(name), dir, "hold")
	f.held, f.hold = host(f.t, name).Daemon(daemon), hold
	if err := os.WriteFile(hold, []byte(point), 0o600); err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() {
		_ = os.Remove(hold) // if it was never reached
		f.letGo()
	})
}

// begin begins the migration.
func (f *fault) begin(flags ...string) {
	f.t.Helper()
	var r migrate.Report
	f.ask(&r, append([]string{
		"move", fmt.Sprint(f.process.PID), "--from", "host-a", "--to", "host-b", "--detach",
	}, flags...)...)
	f.id = r.ID
}

func (f *fault) report() (r migrate.Report) {
	f.t.Helper()
	f.ask(&r, "show", f.id)
	return r
}

// ask runs migratectl by way of an agent that is never held or killed.
func (f *fault) ask(document any, args ...string) {
	f.t.Helper()
	out, err := f.command(args...).Output()
	if err == nil {
		err = json.Unmarshal(out, document)
	}
	if err != nil {
		f.t.Fatalf("migratectl %v: %v", args, err)
	}
}

func (f *fault) command(args ...string) *exec.Cmd {
	socket := bed.Lab.Sockets()[slices.IndexFunc(bed.Lab.Hosts(), func(h *lab.Host) bool { return h.Name() == cmp.Or(f.by, "host-c") })]
	c := exec.CommandContext(f.ctx, filepath.Join(bed.Bin, "migratectl"), append([]string{"--server", socket, "--json", "--patience", "1m"}, args...)...)
	c.Env = os.Environ()
	return c
}

// isHeld reports whether the daemon has stopped itself.
func (f *fault) isHeld() bool {
	if _, err := os.Stat(f.hold); err == nil {
		return false
	}
	pid, err := f.held.PID(f.ctx)
	if err != nil {
		f.t.Fatal(err)
	}
	stat, err := os.ReadFile(filepath.Join(f.root(f.heldHost()), "proc", fmt.Sprint(pid), "stat"))
	if err != nil {
		f.t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(stat), ") ")
	return strings.HasPrefix(rest, "T")
}

func (f *fault) heldHost() string { return filepath.Base(filepath.Dir(f.held.Log())) }

// letGo lets the held daemon go on, if it is still the one that was held.
func (f *fault) letGo() {
	f.t.Helper()
	if f.held == nil {
		return
	}
	if err := f.held.Signal(context.WithoutCancel(f.ctx), unix.SIGCONT); err != nil {
		f.t.Error(err)
	}
	f.held = nil
}

// judge waits for the end of the migration and looks at what has become of it.
func (f *fault) judge(outcomes []migrate.State) migrate.State {
	f.t.Helper()
	r := settled(f.ctx, f.t, f.id)
	f.t.Logf("%s: %s", r.State, r.Reason)
	if !slices.Contains(outcomes, r.State) {
		f.t.Errorf("the migration is %s (%s), and should be one of %v%s", r.State, r.Reason, outcomes, bed.Logs("host-a", "host-b"))
	}
	if r.State == migrate.StateDone {
		f.process.Arrived(r)
	}
	alone(f.t, f.process)
	content(f.ctx, f.t, f.process)
	// A host that was lost is told now and then.
	other := map[string]string{"host-a": "host-b", "host-b": "host-a"}[f.process.Host]
	for _, p := range f.along {
		f.await("the address to be where the process is", func() bool {
			return has(f.t, f.process.Host, p.Addr()) && !has(f.t, other, p.Addr())
		})
		mustBeAt(f.ctx, f.t, p, f.process.Host)
	}
	f.mustAnswer(other)
	f.mustHoldNothing()
	if f.t.Failed() {
		f.t.Log(bed.Logs("host-a", "host-b"))
	}
	return r.State
}

// mustHoldNothing waits until neither the process, which is none that has such things, nor an agent has anything of a migration.
func (f *fault) mustHoldNothing() {
	f.t.Helper()
	err := testbed.Await(limit(f.t, 20*time.Second), "processes to have nothing left", func() (_ bool, err error) {
		f.left, err = f.process.Remains()
		return len(f.left) == 0, err
	})
	if err != nil {
		f.t.Errorf("%v: %q", err, f.left)
	}
}

// mustAnswer asks the process by its other sockets, of which the other host has none.
func (f *fault) mustAnswer(other string) {
	f.t.Helper()
	at := filepath.Join(f.root(f.process.Host), f.unix)
	byFile, err := net.Dial("unix", at)
	if err != nil {
		f.t.Error(err)
		return
	}
	defer byFile.Close()
	datagrams := openUDP(f.t, 0, netip.AddrPortFrom(alongFault.Addr(), 7351))
	for _, conn := range []net.Conn{byFile, datagrams} {
		buf := make([]byte, 100)
		_, err := conn.Write([]byte("still there\n"))
		if err == nil {
			err = conn.SetReadDeadline(time.Now().Add(testenv.Timeout))
		}
		n := 0
		if err == nil {
			n, err = conn.Read(buf)
		}
		if err != nil || !strings.HasPrefix(string(buf[:n]), "still there") {
			f.t.Errorf("by %s it answers %q, %v", conn.RemoteAddr().Network(), buf[:n], err)
		}
	}
	f.await("the socket's file to be where the process is alone", func() bool {
		here, err := os.ReadDir(filepath.Dir(at))
		there, otherErr := os.ReadDir(filepath.Dir(filepath.Join(f.root(other), f.unix)))
		return errors.Join(err, otherErr) == nil && len(here) == 1 && len(there) == 0
	})
}

func (f *fault) await(what string, done func() bool) {
	f.t.Helper()
	if err := testbed.Await(f.ctx, what, func() (bool, error) { return done(), nil }); err != nil {
		f.t.Fatalf("%v%s", err, bed.Logs("host-a", "host-b"))
	}
}

// whereIs finds a victim.
func (f *fault) whereIs(victim string) (host, daemon string) {
	switch victim {
	case source:
		return "host-a", "agent"
	case destination:
		return "host-b", "agent"
	case bystander:
		return "host-c", "agent"
	}
	if victim == leader && f.held != nil && f.held.Log() == f.coordinator(f.heldHost()).Log() {
		return f.heldHost(), "coordinator" // who would not say so
	}
	f.await("a leader", func() bool {
		host = bed.Lab.Status(f.ctx).Leader
		return host != ""
	})
	if victim == follower {
		host = map[string]string{"host-a": "host-b", "host-b": "host-c", "host-c": "host-a"}[host]
	}
	return host, "coordinator"
}

func (f *fault) coordinator(name string) *lab.Daemon { return host(f.t, name).Daemon("coordinator") }

// kill kills a daemon. Its result tells whether the one that is started in its
// place answers.
func (f *fault) kill(victim string) (back func() bool) {
	f.t.Helper()
	return f.killDaemon(f.whereIs(victim))
}

func (f *fault) killDaemon(name, which string) (back func() bool) {
	f.t.Helper()
	d := host(f.t, name).Daemon(which)
	before, err := d.PID(f.ctx)
	if err != nil {
		f.t.Fatal(err)
	}
	if err := d.Kill(f.ctx); err != nil {
		f.t.Fatal(err)
	}
	if f.held != nil && f.held.Log() == d.Log() {
		f.held = nil // there is nobody to let go of any more
	}
	return func() bool {
		if pid, err := d.PID(f.ctx); err != nil || pid == before {
			return false
		}
		if which == "coordinator" {
			return bed.Lab.Status(f.ctx).Leader != ""
		}
		code, _, err := bed.Run(f.ctx, nil, "ps", "--host", name)
		return code == 0 && err == nil
	}
}

// frozen reports whether the process's control group is frozen at the source.
func (f *fault) frozen() bool {
	found := false
	root := f.root("host-a")
	_ = filepath.WalkDir(filepath.Join(root, "sys/fs/cgroup"), func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && strings.Contains(d.Name(), f.id) {
			events, _ := os.ReadFile(filepath.Join(path, "cgroup.events"))
			found = found || strings.Contains(string(events), "frozen 1")
		}
		return nil // what goes away meanwhile is not frozen
	})
	return found
}

func (f *fault) phase(name, side string) string {
	content, err := os.ReadFile(filepath.Join(f.root(name), "run/pagurus/migrations", f.id+"-"+side+".json"))
	if err != nil {
		return ""
	}
	var entry struct {
		Phase string `json:"phase"`
	}
	if err := json.Unmarshal(content, &entry); err != nil {
		f.t.Fatalf("%s's journal: %v: %s", name, err, content)
	}
	return entry.Phase
}

func (f *fault) root(name string) string {
	f.t.Helper()
	root, err := host(f.t, name).Root()
	if err != nil {
		f.t.Fatal(err)
	}
	return root
}
