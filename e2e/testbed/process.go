package testbed

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/workload/verdict"
	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// A Process is one that is moved about.
type Process struct {
	PID  int    // as its host knows it
	Host string // that it runs on
	Log  string // its output, on all hosts
	Ask  string // path of questions to it, unique to it and part of its command line

	own int // the PID that it knows itself, if that has ever been another one
	bed *Bed
}

// Arrived notes where a migration that is done has taken it.
func (p *Process) Arrived(r migrate.Report) {
	if p.Host = r.To; r.ToPID != 0 {
		p.own, p.PID = p.OwnPID(), r.ToPID
	}
}

// OwnPID is the one that it knows itself.
func (p *Process) OwnPID() int { return cmp.Or(p.own, p.PID) }

// The pause between two looks at something that tells nobody when it changes is a tenth of the time that has passed, within these bounds.
const (
	leastPause = time.Millisecond
	mostPause  = 100 * time.Millisecond
)

// Start starts a program and waits until it has printed a line that begins with
// "ready". Of its arguments, $ASK is replaced by the path of questions to it,
// and $BIN by the directory of programs.
func (b *Bed) Start(ctx context.Context, host string, args ...string) (*Process, error) {
	h, err := b.Lab.Host(host)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(b.Bin, "process-")
	if err != nil {
		return nil, err
	}
	p := &Process{Host: host, Ask: filepath.Join(dir, "ask"), bed: b}
	args = slices.Clone(args)
	for i := range args {
		args[i] = strings.NewReplacer("$ASK", p.Ask, "$BIN", b.Bin, "$DIR", dir).Replace(args[i])
	}
	started, err := h.Start(ctx, lab.Command{Args: args, Dir: dir})
	if err != nil {
		return nil, err
	}
	p.PID, p.Log = started.PID, started.Log
	err = Await(ctx, "a line from "+args[0]+" that it is ready", func() (bool, error) {
		if !p.Alive() {
			return false, fmt.Errorf("%s on %s has ended: %s", strings.Join(args, " "), host, p.Output())
		}
		out := "\n" + p.Output()
		return strings.Contains(out, "\nready"), nil
	})
	if err != nil {
		_ = h.Kill(ctx, p.PID, unix.SIGKILL) // it may be what has ended
	}
	return p, err
}

// Await waits for something that happens elsewhere and tells nobody.
func Await(ctx context.Context, what string, done func() (bool, error)) error {
	for began := time.Now(); ; {
		ok, err := done()
		if ok || err != nil {
			return err
		}
		select {
		case <-time.After(min(max(time.Since(began)/10, leastPause), mostPause)):
		case <-ctx.Done():
			return fmt.Errorf("waiting for %s: %w", what, ctx.Err())
		}
	}
}

// Output is what the process has written.
func (p *Process) Output() string {
	content, err := os.ReadFile(p.Log)
	if err != nil {
		return err.Error()
	}
	return string(content)
}

// Alive reports whether there is a process of that number where it should be.
func (p *Process) Alive() bool {
	h, err := p.bed.Lab.Host(p.Host)
	if err != nil {
		return false
	}
	root, err := h.Root()
	if err != nil {
		return false
	}
	_, err = os.Stat(filepath.Join(root, "proc", strconv.Itoa(p.PID)))
	return err == nil
}

// Verdict asks the process for its own opinion.
func (p *Process) Verdict(ctx context.Context) (verdict.Verdict, error) {
	v, err := verdict.Ask(ctx, p.Ask)
	if err != nil {
		copies, _ := p.Copies()
		err = fmt.Errorf("%w; there are %+v of it, and it has written: %s", err, copies, p.Output())
	}
	return v, err
}

// End ends the process, and is done when nothing is left of it on any host.
func (p *Process) End(ctx context.Context, signal syscall.Signal) error {
	h, err := p.bed.Lab.Host(p.Host)
	if err != nil {
		return err
	}
	if h.Kill(ctx, -p.PID, signal) != nil { // with what it has started in its group, if it leads one
		_ = h.Kill(ctx, p.PID, signal) // it may have ended with its clients; if not, that is seen below
	}
	return Await(ctx, fmt.Sprintf("the end of process %d", p.PID), func() (bool, error) {
		copies, err := p.Copies()
		return len(copies) == 0, err
	})
}

// A Copy is a process that looks like a Process: itself, or a shell that was
// to become it.
type Copy struct {
	Host  string
	PID   int
	State string // as in /proc/PID/stat
}

// standIn is what a process is called that is left in the place of one that has moved.
const standIn = "pagurus-away\n"

// Copies are all there are on any host.
func (p *Process) Copies() ([]Copy, error) {
	var copies []Copy
	err := p.bed.processes(func(host, dir string, pid int) {
		// What ends while it is looked at is none.
		command, _ := os.ReadFile(filepath.Join(dir, "cmdline"))
		if name, _ := os.ReadFile(filepath.Join(dir, "comm")); !bytes.Contains(command, []byte(p.Ask)) || string(name) == standIn {
			return
		}
		stat, _ := os.ReadFile(filepath.Join(dir, "stat"))
		if _, after, ok := strings.Cut(string(stat), ") "); ok {
			copies = append(copies, Copy{Host: host, PID: pid, State: after[:1]})
		}
	})
	return copies, err
}

// Memory is how much private memory a process and its children take up, in bytes: what several have in common counts once.
func (p *Process) Memory() (uint64, error) {
	var total uint64
	err := p.bed.processes(func(_, dir string, _ int) {
		if command, _ := os.ReadFile(filepath.Join(dir, "cmdline")); !bytes.Contains(command, []byte(p.Ask)) {
			return
		}
		rollup, _ := os.ReadFile(filepath.Join(dir, "smaps_rollup"))
		_, share, _ := strings.Cut(string(rollup), "Pss_Anon:")
		share, _, _ = strings.Cut(share, " kB")
		kib, _ := strconv.ParseUint(strings.TrimSpace(share), 10, 53)
		total += kib << 10
	})
	return total, err
}

// processes calls each with the /proc directory of every process of every host.
func (b *Bed) processes(each func(host, dir string, pid int)) error {
	for _, h := range b.Lab.Hosts() {
		root, err := h.Root()
		if err != nil {
			return err
		}
		entries, err := os.ReadDir(filepath.Join(root, "proc"))
		if err != nil {
			return fmt.Errorf("looking at the processes of %s: %w", h.Name(), err)
		}
		for _, e := range entries {
			if pid, err := strconv.Atoi(e.Name()); err == nil {
				each(h.Name(), filepath.Join(root, "proc", e.Name()), pid)
			}
		}
	}
	return nil
}

// What an agent puts into a process, in /proc/PID/status and smaps: a tracer, code without a file, registrations with a userfaultfd; and
// what it opens for one.
var (
	planted = regexp.MustCompile(`(?m)^(TracerPid:\s[1-9].*|\S+ ..x. \S+ 00:00 0 *|VmFlags:.* u[mwi] .*)$`)
	opened  = regexp.MustCompile(`userfaultfd|pidfd|^/proc/\d+/(mem|pagemap)|^/sys/fs/cgroup/.*pagurus-`)
)

// Remains are what a migration may have left in the process, and in the agents, when there is none. It is for programs that make no code
// while they run.
func (p *Process) Remains() (found []string, err error) {
	err = p.bed.processes(func(host, dir string, pid int) {
		name, _ := os.ReadFile(filepath.Join(dir, "comm")) // here and below: what has ended has nothing
		moved := host == p.Host && pid == p.PID
		if !moved && string(name) != "migrate-agent\n" {
			return
		}
		who := fmt.Sprintf("%s %s: ", host, strings.TrimSpace(string(name)))
		links, _ := filepath.Glob(filepath.Join(dir, "fd/*"))
		for _, link := range links {
			if file, _ := os.Readlink(link); opened.MatchString(file) {
				found = append(found, who+file)
			}
		}
		for _, file := range []string{"status", "smaps"} {
			if content, _ := os.ReadFile(filepath.Join(dir, file)); moved {
				for _, line := range planted.FindAllString(string(content), -1) {
					found = append(found, who+line)
				}
			}
		}
	})
	return found, err
}

// What is in the names of devices and firewall tables that hold packets.
const (
	holdDevice = "pgh0-"
	holdTable  = "pagurus-hold-"
)

// IsPassing reports a trace that goes away by itself: what holds packets outlives its migration by seconds, for those that
// are late, and files that agents write have another name until they are complete.
func IsPassing(trace string) bool {
	return strings.Contains(trace, holdDevice) || strings.Contains(trace, holdTable) || strings.HasSuffix(trace, ".new")
}

// Traces are everything on the hosts that a migration could leave behind: names
// of processes, control groups, network devices, firewall tables, routing rules and routes, and the agents' state.
func (b *Bed) Traces() ([]string, error) {
	var found []string
	err := b.processes(func(host, dir string, pid int) {
		name, err := os.ReadFile(filepath.Join(dir, "comm"))
		if err == nil {
			found = append(found, host+" process "+strings.TrimSpace(string(name)))
		}
		if network, err := os.Readlink(filepath.Join(dir, "ns/net")); err == nil && string(name) == "migrate-agent\n" {
			found = append(found, host+" agent in "+network)
		}
	})
	for _, h := range b.Lab.Hosts() {
		root, rootErr := h.Root()
		err = errors.Join(err, rootErr)
		devices, readErr := os.ReadFile(filepath.Join(root, "proc/1/net/dev"))
		err = errors.Join(err, readErr)
		for line := range strings.Lines(string(devices)) {
			if name, _, ok := strings.Cut(line, ":"); ok && strings.Contains(name, holdDevice) {
				found = append(found, h.Name()+" device "+strings.TrimSpace(name))
			}
		}
		err = errors.Join(err, b.Within(h.Name(), func() error {
			tables, err := new(nftables.Conn).ListTables()
			for _, t := range tables {
				shared := t.Name == "pagurus-guard" || t.Name == "pagurus-tunnel" && b.Lab.Profile() == lab.ProfileCloud // by all migrations
				if strings.HasPrefix(t.Name, "pagurus-") && !shared {
					found = append(found, h.Name()+" table "+t.Name)
				}
			}
			return err
		}), b.Within(h.Name(), func() error {
			ways, err := waysToGuests()
			for _, way := range ways {
				found = append(found, h.Name()+" "+way)
			}
			return err
		}))
		for _, dir := range []string{"sys/fs/cgroup", "run/pagurus"} {
			err = errors.Join(err, filepath.WalkDir(filepath.Join(root, dir), func(path string, d fs.DirEntry, err error) error {
				switch {
				case errors.Is(err, fs.ErrNotExist):
					return nil // it goes away just now
				case err != nil:
					return err
				case d.Name() == "stale-v1": // as long as the copies of carried files exist
					return fs.SkipDir
				case d.Name() == "carried-v1": // until the next arrival finds that the process is gone
					return fs.SkipDir
				case d.Name() == "addresses.json": // as long as the host has a service address
				case dir == "run/pagurus" || d.IsDir():
					found = append(found, h.Name()+" "+strings.TrimPrefix(path, root))
				}
				return nil
			}))
		}
	}
	slices.Sort(found)
	return found, err
}

// guestRoutes is the routing table of package tcprepair/forward.
const guestRoutes = 0x7067

// waysToGuests are the rules and routes that the calling thread's host has for connections at others' addresses.
func waysToGuests() (found []string, err error) {
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		rules, rulesErr := dump.Whole(func() ([]netlink.Rule, error) {
			return netlink.RuleListFiltered(family, &netlink.Rule{Table: guestRoutes}, netlink.RT_FILTER_TABLE)
		})
		routes, routesErr := dump.Whole(func() ([]netlink.Route, error) {
			return netlink.RouteListFiltered(family, &netlink.Route{Table: guestRoutes}, netlink.RT_FILTER_TABLE)
		})
		err = errors.Join(err, rulesErr, routesErr)
		for _, r := range rules {
			found = append(found, "rule "+r.String())
		}
		for _, r := range routes {
			found = append(found, "route to "+r.Dst.String())
		}
	}
	return found, err
}
