// Command host makes a guest of package vm one of two hosts that are linked by a cable:
//
//	host DIRECTORY NAME         runs the daemons of host NAME, which DIRECTORY configures, until the other guest hangs up
//	host DIRECTORY NAME TO ...  does so, too, and moves programs of its own to host TO and back, several times
//
// DIRECTORY is that of lab.Configure. What comes after TO are the arguments of e2e/workload, of one run each.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/vm"
	"github.com/pagurus-project/pagurus/e2e/workload/verdict"
)

const (
	module = "github.com/pagurus-project/pagurus/"
	// moves there and back.
	rounds = 2
	// endPort is where the other guest hangs up.
	endPort = 7499
)

func main() {
	if err := run(os.Args[1], os.Args[2], os.Args[3:]); err != nil {
		fmt.Fprintln(os.Stdout, err)
		logs, _ := filepath.Glob("/tmp/*.log")
		for _, log := range logs {
			content, _ := os.ReadFile(log)
			fmt.Fprintf(os.Stdout, "%s:\n%s\n", log, content)
		}
		os.Exit(1)
	}
}

func program(name string) string { return filepath.Join(vm.BuiltDir, module, name) }

// address is the one that the lab's plan gives to a host: the first has 10.77.0.1.
func address(host string) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 77, 0, host[len(host)-1] - 'a' + 1})
}

func run(dir, name string, moves []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	if err := os.Symlink("/files"+dir, dir); err != nil {
		return err
	}
	if err := link(address(name)); err != nil {
		return fmt.Errorf("setting the network up: %w", err)
	}
	for _, daemon := range []string{"coordinator", "agent"} {
		config := filepath.Join(dir, name, daemon+".toml")
		if _, err := os.Stat(config); err != nil {
			continue // not every host has one
		}
		if _, err := start(cancel, "/tmp/"+daemon+".log", program("cmd/migrate-"+daemon), "--config", config); err != nil {
			return err
		}
	}
	if len(moves) == 0 {
		return hearEnd()
	}
	for _, args := range moves[1:] {
		if err := migrate(ctx, name, moves[0], strings.Fields(args)); err != nil {
			return fmt.Errorf("moving %q: %w", args, err)
		}
	}
	conn, err := net.Dial("tcp", netip.AddrPortFrom(address(moves[0]), endPort).String())
	return errors.Join(err, conn.Close())
}

// link gives the only device of the network an address.
func link(to netip.Addr) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for _, step := range []struct {
		request uint
		value   netip.Addr
	}{{unix.SIOCSIFADDR, to}, {unix.SIOCSIFNETMASK, netip.MustParseAddr("255.255.255.0")}, {unix.SIOCSIFFLAGS, netip.Addr{}}} {
		r, err := unix.NewIfreq("eth0")
		if err != nil {
			return err
		}
		if step.value.IsValid() {
			err = r.SetInet4Addr(step.value.AsSlice())
		} else {
			r.SetUint16(unix.IFF_UP)
		}
		if err := errors.Join(err, unix.IoctlIfreq(fd, step.request, r)); err != nil {
			return err
		}
	}
	return nil
}

// start runs a program in a session of its own, with its words in a file, and calls ended when it has.
func start(ended func(), words, path string, args ...string) (pid int, err error) {
	log, err := os.Create(words)
	if err != nil {
		return 0, err
	}
	defer log.Close()
	cmd := exec.Command(path, args...)
	cmd.Stdout, cmd.Stderr, cmd.Dir = log, log, "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	go func() {
		_ = cmd.Wait() // its words tell
		ended()
	}()
	return cmd.Process.Pid, nil
}

func hearEnd() error {
	l, err := net.Listen("tcp", fmt.Sprint(":", endPort))
	if err != nil {
		return err
	}
	conn, err := l.Accept()
	if err != nil {
		return err
	}
	return conn.Close()
}

// migrate moves a workload there and back, and has it say what it thinks of that.
func migrate(ctx context.Context, from, to string, args []string) error {
	// The numbers of this guest's processes are those of the other's, too.
	if err := os.WriteFile("/proc/sys/kernel/ns_last_pid", []byte(strconv.Itoa(10_000+unix.Getpid())), 0); err != nil {
		return err
	}
	question := "/tmp/question-" + args[0]
	pid, err := start(func() {}, os.DevNull, program("e2e/workload"), append(args, "-ask", question)...)
	if err != nil {
		return err
	}
	ask := func() error {
		v, err := verdict.Ask(ctx, question)
		if err == nil && !v.OK {
			err = fmt.Errorf("the program says: %+v", v)
		}
		return err
	}
	if err := ask(); err != nil {
		return err
	}
	if err := migratectl(ctx, func(code int) bool { return code != 1 }, "check", strconv.Itoa(pid), "--from", from, "--to", to); err != nil {
		return err
	}
	for range rounds {
		for _, way := range [][2]string{{from, to}, {to, from}} {
			if err := migratectl(ctx, func(int) bool { return true }, "move", strconv.Itoa(pid), "--from", way[0], "--to", way[1]); err != nil {
				return err
			}
		}
	}
	// Besides the kernel's vDSO there are the program's first one and that of the last host.
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	if err != nil {
		return err
	}
	if n := strings.Count(string(maps), " r-xp 00000000 00:00 0 \n"); n > 2 {
		return fmt.Errorf("after %d moves it has %d pieces of code in private memory:\n%s", 2*rounds, n, maps)
	}
	return errors.Join(ask(), unix.Kill(pid, unix.SIGKILL))
}

// migratectl runs it, again and again until the exit code is an answer, and tells what it says.
func migratectl(ctx context.Context, answers func(code int) bool, args ...string) error {
	fmt.Fprintln(os.Stdout, "migratectl", strings.Join(args, " "))
	for said := ""; ; <-time.After(time.Second) {
		cmd := exec.CommandContext(ctx, program("cmd/migratectl"), args...)
		out, err := cmd.CombinedOutput()
		if now := string(out); now != said {
			fmt.Fprint(os.Stdout, now)
			said = now
		}
		if ctx.Err() != nil || answers(cmd.ProcessState.ExitCode()) {
			return err
		}
	}
}
